"""One variable changes without the file, and no later deploy loses the change without a word."""

import asyncio
from functools import partial

import pytest

from meshswarm.actions.services.one_off import spec_in_folder
from meshswarm.actions.stacks.changes import plan_base
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.kept_variables import LABEL
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.variables import (
    ALL,
    VariableAction,
    VariableChange,
    change_variable,
    plan_variable,
)
from meshswarm.compose.load import load_pasted
from meshswarm.errors import Conflict, Invalid, NotFound, RolledBack
from meshswarm.model.resolve import Resolve
from meshswarm.model.task import TaskState, TaskStatus
from meshswarm.store.commands import ReportTasks, TaskReport
from meshswarm.store.lookups.stack_revisions import latest_revision
from tests.cli.volumes.standby_cluster import Cluster

KEEPS = "t_web keeps the change of MODE that was made in the dashboard"


def up(cluster, variables="MODE: old, KEY: k", command="up -d"):
    web = f"image: web, environment: {{{variables}}}"
    assert 0 == cluster.deploy(command, web=web, worker=web, cache="image: cache"), cluster.err


@pytest.fixture
def cluster(tmp_path, capsys, monkeypatch):
    (tmp_path / "t").mkdir()
    monkeypatch.chdir(tmp_path / "t")
    up(made := Cluster(tmp_path / "t", capsys))
    made.settle()
    return made


def change(cluster, base=None, **fields):
    fields = {"stack": "t", "name": "MODE", "value": "new"} | fields
    asyncio.run(change_variable(cluster, VariableChange(**fields), base))
    cluster.settle()


def values(cluster, name="MODE"):
    """Return the variable's value in cache, web and worker."""
    return [row.spec.task.environment.get(name) for row in cluster.view.sorted_services()]


def test_a_plan_names_the_services_with_the_variable_and_changes_nothing(cluster):
    before = cluster.view
    plan = asyncio.run(plan_variable(cluster, VariableChange(stack="t", name="MODE", value="new")))
    assert before is cluster.view
    assert {name: (["environment MODE changed"], 1) for name in ("t_web", "t_worker")} == {
        row.name: ([*map(str, row.changes)], row.replaced) for row in plan.changes.services
    }


@pytest.mark.parametrize(
    ("fields", "wanted"),
    [
        ({}, [None, "new", "new"]),
        ({"service": "t_web"}, [None, "new", "old"]),
        ({"service": ALL}, ["new", "new", "new"]),
        ({"action": VariableAction.REMOVE}, [None, None, None]),
    ],
)
def test_a_change_is_one_revision_and_outlasts_the_next_up(cluster, fields, wanted):
    change(cluster, **fields)
    assert (wanted, [None, "k", "k"]) == (values(cluster), values(cluster, "KEY"))
    revision = latest_revision(cluster.view, "t")
    assert (2, 1) == (revision.number, revision.fallback)
    tasks = {*cluster.view.tasks}
    for command in ("plan", "up -d", "deploy"):
        up(cluster, command=command)
        assert (wanted, 1) == (values(cluster), cluster.err.count(KEEPS)), cluster.err
    assert tasks == {*cluster.view.tasks}


@pytest.mark.parametrize("removal", ["down", "service rm web"])
def test_a_change_outlasts_a_removal_and_a_deploy_of_other_services(cluster, removal):
    change(cluster)
    up(cluster, command="up -d cache")
    assert 0 == cluster.run(removal), cluster.err
    up(cluster)
    assert ([None, "new", "new"], True) == (values(cluster), KEEPS in cluster.err)


@pytest.mark.parametrize(("value", "warns"), [("new", False), ("newer", True)])
def test_the_file_decides_again_once_it_has_changed_the_variable(cluster, value, warns):
    change(cluster, value="between")
    change(cluster)
    up(cluster, f"MODE: {value}")
    assert [None, value, value] == values(cluster)
    assert warns == ("the file has changed MODE, which replaces" in cluster.err)
    assert not any(LABEL in row.spec.labels for row in cluster.view.services.values())


@pytest.mark.parametrize("undo", ["leave", "rollback"])
def test_a_change_that_was_undone_is_not_kept(cluster, undo):
    change(cluster)
    if undo == "leave":
        change(cluster, action=VariableAction.LEAVE)
        assert [None, "new", "new"] == values(cluster)
    else:
        assert 0 == cluster.run("rollback"), cluster.err
    up(cluster)
    assert ([None, "old", "old"], False) == (values(cluster), "dashboard" in cluster.err)


def test_a_one_off_command_gets_the_changed_value(cluster):
    change(cluster)
    text = b"services: {web: {image: web, environment: {MODE: old}}}"
    choices = Choices(only={"t_web"})
    spec = asyncio.run(spec_in_folder(cluster, load_pasted(text, b"", "t"), choices, print))
    assert {"MODE": "new"} == spec.task.environment


def test_a_job_gets_and_keeps_the_change_too(cluster):
    text = b"jobs: {tidy: {image: web, environment: {MODE: old}, triggers: {manual: true}}}"
    put = partial(deploy, cluster, load_pasted(text, b"", "j"), Choices(resolve=Resolve.NEVER))
    asyncio.run(put())
    change(cluster, stack="j")
    asyncio.run(put())
    assert {"MODE": "new"} == cluster.view.job_named("j_tidy").spec.service.task.environment


def test_a_change_that_fails_is_undone(cluster, monkeypatch):
    supervise = cluster._supervise

    def fail_with_the_new_value(task):
        if cluster.view.spec_of(task).task.environment.get("MODE") == "new" and task.is_live:
            status = TaskStatus(state=TaskState.FAILED, since_ms=cluster.view.clock_ms)
            report = TaskReport(task_id=task.id, status=status)
            cluster.apply(ReportTasks(node_id=task.node_id, reports=(report,)))
        else:
            supervise(task)

    monkeypatch.setattr(cluster, "_supervise", fail_with_the_new_value)
    with pytest.raises(RolledBack):
        change(cluster)
    assert [None, "old", "old"] == values(cluster)


@pytest.mark.parametrize(
    ("fields", "error", "words"),
    [
        ({"name": "A B"}, Invalid, "no space"),
        ({"value": "x" * 40_000}, Invalid, "32 KiB"),
        ({"name": "NEW"}, NotFound, "no service of t has the variable NEW"),
        ({"service": "u_web"}, NotFound, "no service or job 'u_web'"),
        ({"stack": "u"}, NotFound, "no stack 'u'"),
    ],
)
def test_a_change_that_cannot_be_made_is_refused(cluster, fields, error, words):
    with pytest.raises(error, match=words):
        change(cluster, **fields)


def test_an_outdated_plan_is_refused(cluster):
    base = plan_base(cluster.view, "t")
    change(cluster, base, name="KEY")
    with pytest.raises(Conflict, match="has changed since this plan"):
        change(cluster, base)
