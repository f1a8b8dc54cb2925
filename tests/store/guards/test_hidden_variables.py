"""The role `view` reads neither the values of variables nor the files of projects."""

import json
from typing import get_args, get_type_hints

import attrs

from meshswarm.api.docker.task_rows import service_row
from meshswarm.ids import Version
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.alert import Notification
from meshswarm.model.backup import TRIAL, Opening, Rehearsal, Restore
from meshswarm.model.file import PATH_LABEL, UNDATED_LABEL, FileKind
from meshswarm.model.git import GitStack
from meshswarm.model.job import JobSpec
from meshswarm.model.service import Mode, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.store import rows
from meshswarm.store.commands import PutConfig, PutStack
from meshswarm.store.guards.variables import HIDING, readable_view
from meshswarm.store.lookups.stack_revisions import content_digest
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.view import Table, View
from tests.support.builders import service_spec
from tests.support.fake_cluster import cluster_of, then


def has_task_spec(kind):
    is_class = isinstance(kind, type) and attrs.has(kind)
    parts = get_type_hints(kind).values() if is_class else get_args(kind)
    return kind is TaskSpec or any(map(has_task_spec, parts))


def test_each_table_with_specs_is_hidden():
    kinds = get_type_hints(View, localns=vars(rows))
    assert {table for table in Table if has_task_spec(kinds[table.value])} == set(HIDING) - {
        Table.GIT_STACKS,
        Table.CONFIGS,
        Table.NOTIFICATIONS,
    }


def test_no_value_is_left_in_a_rehearsal():
    rehearsal = Rehearsal(specs=(service_spec("db", environment={"A": "hunter1"}),))
    opening = Opening(rehearsal=rehearsal)
    row = Restore(id="r", title="shop", backup="b", node_id="n1", opening=opening)
    view = attrs.evolve(cluster_of("n1"), restores=Map({row.id: row}))
    assert "hunter" in repr(view.restores[row.id])
    assert "hunter" not in repr(readable_view(view, Access(role=AccessRole.VIEW)).restores[row.id])


def test_no_value_is_left_in_services_jobs_hooks_or_posted_requests():
    hooks = {"pre_stop": [{"command": ["true"], "environment": {"C": "hunter3"}}]}
    dump = service_spec("s_dump", stack="s", mode=Mode.REPLICATED_JOB, options=hooks)
    job = JobSpec(name="s_dump", stack="s", service=dump)
    view = then(cluster_of("n1"), PutStack(spec=StackSpec(name="s", services=(), jobs=(job,))))
    version = Version(0)
    for value in ("hunter1", "hunter2"):
        listed = ["A=a", f"B={value}"]
        wording = json.dumps([[["TaskTemplate", "ContainerSpec", "Env"], listed[::-1], listed]])
        spec = service_spec("db", environment={"A": "a", "B": value})
        view = then(view, PostService(spec=spec, version=version, wording=wording))
        version = view.service_named("db").version

    seen = readable_view(view, Access(role=AccessRole.VIEW))
    assert "hunter" not in repr(seen)
    shown = service_row(seen, seen.service_named("db"))["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert shown["Env"] == ["A=(hidden)", "B=(hidden)"]
    assert readable_view(view, Access(role=AccessRole.DEPLOY)) is view


def test_no_digest_is_left_with_which_a_guess_at_a_file_could_be_checked():
    labels = {PATH_LABEL: "password.txt", UNDATED_LABEL: "undated-digest"}
    view = then(
        cluster_of("n1"),
        PutConfig(name="s_password", data=b"hunter1", labels=labels),
        PutStack(
            spec=StackSpec(name="s", services=(), configs=("s_password",)), note=RevisionNote()
        ),
    )
    digest = content_digest(FileKind.CONFIG, view.configs["s_password"])
    followed = GitStack(name="s", source="apps", replaced={"config/s_password": digest})
    view = attrs.evolve(view, git_stacks=Map({"s": followed}))
    seen = repr(readable_view(view, Access(role=AccessRole.VIEW)))
    for secret in ("hunter1", "undated-digest", repr(digest)):
        assert (True, False) == (secret in repr(view), secret in seen)


def test_the_copy_of_a_file_for_a_drill_is_hidden_too():
    view = then(cluster_of("n1"), PutConfig(name="copy0", data=b"hunter1", labels={TRIAL: "r"}))
    assert b"(hidden)" == readable_view(view, Access(role=AccessRole.VIEW)).configs["copy0"].data


def test_the_complaint_of_a_receivers_command_is_hidden():
    error = "the command exited with code 6: cannot reach https://hunter1@chat.test"
    times = {"created_at_ms": 0, "not_before_ms": 0}
    row = Notification(id="n", receiver="chat", number=1, error=error, **times)
    view = attrs.evolve(cluster_of("n1"), notifications=Map({row.id: row}))
    seen = readable_view(view, Access(role=AccessRole.VIEW)).notifications[row.id]
    assert "the command exited with code 6" == seen.error
