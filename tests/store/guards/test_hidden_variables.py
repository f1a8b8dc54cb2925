"""The role `view` reads the names of environment variables, and none of their values."""

import json
from typing import get_args, get_type_hints

import attrs

from meshswarm.api.docker.service_rows import service_row
from meshswarm.ids import Version
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import Opening, Rehearsal, Restore
from meshswarm.model.job import JobSpec
from meshswarm.model.service import Mode, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store import rows
from meshswarm.store.commands import PutStack
from meshswarm.store.guards.variables import HIDING, readable_view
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
        Table.GIT_STACKS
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
