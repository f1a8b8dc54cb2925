"""No command prints the control characters of a stored text, whichever way it prints."""

import json

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.cli.terminal.console import PlainConsole
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.commands import PutService, ReportTasks, TaskReport
from tests.support.fake_cluster import FakeClient, cluster_of, service, then, with_task

SAID = "check: \x1b]0;TITLE\x07\x9b2J\x1b[5m\u202e"


@pytest.fixture
def client():
    """A cluster in which an agent of an earlier release has reported this text."""
    view = then(cluster_of("n1"), PutService(spec=service("web", 1)))
    view = with_task(view, "web", 1, "n1", TaskState.RUNNING)
    (task,) = view.tasks.values()
    status = evolve(task.status, state=TaskState.FAILED, reason=Reason.UNHEALTHY, message=SAID)
    report = TaskReport(task_id=task.id, status=status)
    return FakeClient(then(view, ReportTasks(node_id=task.node_id, reports=(report,))))


@pytest.mark.parametrize("style", ["--color=auto", "--color=always", "-ojson", "-oyaml"])
@pytest.mark.parametrize("command", ["why web", "ps --all", "events"])
def test_a_stored_status_is_printed_as_plain_text(client, capsys, command, style):
    assert 0 == main([style, *command.split()], client.connect)
    printed = "".join(capsys.readouterr())
    assert "TITLE" in printed
    assert [] == [code for code in ("\x1b]", "\x07", "\x9b", "\x1b[5m") if code in printed]


def test_programs_get_the_text_whole(client, capsys):
    assert 0 == main(["ps", "--all", "-o", "json"], client.connect)
    assert [SAID] == [row["message"] for row in json.loads(capsys.readouterr().out)]


def test_a_drawing_keeps_its_own_colours(capsys):
    PlainConsole(force_terminal=True, highlight=False, markup=False).print(SAID, style="bold")
    assert "\x1b[1mcheck: TITLE\x1b[0m\n" == capsys.readouterr().out
