"""Logs of many tasks: whose, since and until when, in which order, and how they look."""

import asyncio
import json
from collections.abc import AsyncGenerator
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from meshswarm.actions import node_answer
from meshswarm.actions.logs.choice import _label, chosen_tasks, labels
from meshswarm.actions.logs.order import Line, Settling
from meshswarm.answers import TaskLines
from meshswarm.cli.main import main
from meshswarm.errors import NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.text_codes import COPYING, ROTATED
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.requests import Reply
from meshswarm.model.kept_logs import KeptLine, KeptLog
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode
from meshswarm.model.task import Task, TaskState
from meshswarm.store.commands import ForgetTask, SetNodeState
from meshswarm.store.topics.vitals import KeepLastWords
from meshswarm.store.view import View
from tests.support.builders import service, task
from tests.support.fake_cluster import FakeClient, cluster_of, stack, then, with_stack, with_task

Capture = pytest.CaptureFixture[str]
AT = 1_700_000_000_000
UNASKED = "warning: the lines of removed tasks may be missing: no answer from n1\n"


def shop() -> View:
    view = with_stack(cluster_of("n1", "n2"), stack("shop", web=2, api=1))
    view = with_task(view, "shop_web", 1, "n1", TaskState.FAILED)
    view = with_task(view, "shop_web", 1, "n2", TaskState.RUNNING)
    view = with_task(view, "shop_web", 2, "n2", TaskState.RUNNING)
    view = with_task(view, "shop_web", 3, "n2", TaskState.PREPARING)
    return with_task(view, "shop_api", 1, "n1", TaskState.RUNNING)


@pytest.fixture
def client() -> FakeClient:
    client = FakeClient(shop())
    link = Mock(call=AsyncMock(return_value=Reply(None, (codec.encode([]),))))
    link.stream.side_effect = NotFound("no log is kept")
    client.reach = AsyncMock(return_value=link)
    for number, each_task in enumerate(chosen_tasks(client.view, ["shop_web", "shop_api"])):
        client.written[each_task.id] = [
            TaskLines(
                stream="stdout",
                lines=(f"{number} first", f"{number} second"),
                at_ms=AT + number,
                times=(AT + number, AT + 10_000 + number),
            )
        ]
    return client


def texts(capsys: Capture) -> list[str]:
    return [line.partition(" | ")[2] for line in capsys.readouterr().out.splitlines()]


@pytest.mark.parametrize(
    ("targets", "names"),
    [
        (["shop_web"], ["shop_web.1", "shop_web.1", "shop_web.2"]),
        (["shop_web.2", "shop_api"], ["shop_web.2", "shop_api.1"]),
        (["shop_web.1"], ["shop_web.1", "shop_web.1"]),
        (["shop_api", "shop_api.1"], ["shop_api.1"]),
    ],
)
def test_services_and_slots_mean_all_their_tasks_that_ever_ran(
    targets: list[str], names: list[str]
) -> None:
    found = chosen_tasks(shop(), targets)
    assert names == [f"{task.service_name}.{task.slot}" for task in found]


def test_a_task_is_meant_by_its_id_or_name() -> None:
    view = shop()
    task = chosen_tasks(view, ["shop_api"])[0]
    assert [task] == chosen_tasks(view, [task.id]) == chosen_tasks(view, [task.name])
    with pytest.raises(NotFound, match="no service or task 'shop_nope'"):
        chosen_tasks(view, ["shop_nope"])


def test_lines_come_by_time_whoever_wrote_them(client: FakeClient, capsys: Capture) -> None:
    assert main(["stack", "logs", "shop"], client.connect) == 0
    expected = [f"{n} {word}" for word in ("first", "second") for n in range(4)]
    assert expected == texts(capsys)


@pytest.mark.parametrize(
    ("option", "word"),
    [("--since", "second"), ("--until", "first")],
)
def test_since_and_until_leave_out_what_is_older_or_newer(
    client: FakeClient, capsys: Capture, option: str, word: str
) -> None:
    arguments = ["service", "logs", "shop_web", option, "2023-11-14T22:13:25Z"]
    assert main(arguments, client.connect) == 0
    assert [f"{n} {word}" for n in range(3)] == texts(capsys)


@pytest.mark.parametrize(
    ("targets", "expected"),
    [(["shop"], 4), (["shop_api"], 1), (["shop_web.2", "shop_api"], 2)],
)
def test_logs_takes_stacks_services_and_slots(
    client: FakeClient, capsys: Capture, targets: list[str], expected: int
) -> None:
    assert main(["logs", *targets], client.connect) == 0
    assert 2 * expected == len(texts(capsys))


def test_what_cannot_be_meant_is_said(client: FakeClient, capsys: Capture) -> None:
    assert main(["service", "logs", "shop_web", "-f", "--until", "1m"], client.connect) == 2
    assert "does not go with --follow" in capsys.readouterr().err
    assert main(["service", "logs", "shop_web", "--since", "noon"], client.connect) == 2
    assert main(["stack", "logs", "nope"], client.connect) == 5
    assert main(["logs", "shop_wbe"], client.connect) == 5
    assert "did you mean shop_web?" in capsys.readouterr().err


def test_on_a_terminal_each_task_has_a_colour_and_lines_stand_below_each_other(
    client: FakeClient, capsys: Capture
) -> None:
    arguments = ["--color", "always", "service", "logs", "shop_web.2", "shop_api", "-t"]
    assert main(arguments, client.connect) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == (
        "\x1b[2m2023-11-14T22:13:20.002Z \x1b[0m\x1b[36mshop_web.2@n2\x1b[0m | 2 first"
    )
    assert {"\x1b[36m", "\x1b[33m"} == {line.split("Z ")[1][4:9] for line in lines}


def test_a_node_that_is_down_is_not_waited_for(client: FakeClient, capsys: Capture) -> None:
    down = SetNodeState(node_id=NodeId("idn1"), state=NodeState.DOWN, message="silent")
    client.view = then(client.view, down)
    assert main(["service", "logs", "shop_web"], client.connect) == 0
    out, err = capsys.readouterr()
    assert err == UNASKED + "warning: no log of shop_web.1@n1: its node is down\n"
    assert "shop_web.2@n2 | 2 first" in out


def test_an_unknown_name_may_be_a_removed_service_on_a_silent_node(client, capsys):
    down = SetNodeState(node_id=NodeId("idn1"), state=NodeState.DOWN, message="silent")
    client.view = then(client.view, down)
    for words in (["logs", "gone"], ["service", "logs", "gone"]):
        assert main(words, client.connect) == 5
        assert "if it was removed, its logs may lie on n1" in capsys.readouterr().err


def test_a_removed_service_has_no_recent_lines_but_is_known(client, capsys):
    row = KeptLog(task=task(service("gone"), 1), kept_at_ms=AT, size_bytes=1)
    client.reach.return_value.call.return_value = Reply(None, (codec.encode([row]),))
    assert main(["logs", "gone", "--since", "5s"], client.connect) == 0
    assert ("", "") == capsys.readouterr()


def test_a_log_that_is_being_copied_is_read_from_its_task(client, capsys):
    (one,) = chosen_tasks(client.view, ["shop_api"])
    row = KeptLog(task=one, kept_at_ms=AT, gap=COPYING)
    client.reach.return_value.call.return_value = Reply(None, (codec.encode([row]),))
    assert main(["logs", "shop_api"], client.connect) == 0
    assert ["3 first", "3 second"] == texts(capsys)


def test_a_log_whose_beginning_may_be_gone_is_named(client, capsys):
    (one,) = chosen_tasks(client.view, ["shop_api"])
    client.written[one.id] = [TaskLines(stream="stdout", lines=("late",), gap=ROTATED)]
    assert main(["logs", "shop_api"], client.connect) == 0
    assert f"the log of shop_api.1@n1 may lack lines: {ROTATED}" in capsys.readouterr().err


def test_a_suspect_node_that_does_not_answer_is_named_as_such(
    client: FakeClient, capsys: Capture
) -> None:
    suspect = SetNodeState(node_id=NodeId("idn1"), state=NodeState.SUSPECT, message="it is silent")
    client.view = then(client.view, suspect)
    lost = chosen_tasks(client.view, ["shop_web"])[0]
    del client.written[lost.id]
    assert main(["service", "logs", "shop_web"], client.connect) == 0
    out, err = capsys.readouterr()
    assert (
        err
        == UNASKED + "warning: no log of shop_web.1@n1: its node does not answer: it is silent\n"
    )
    assert "shop_web.2@n2 | 2 first" in out


def test_a_node_that_falls_silent_is_named_and_hides_no_other_log(
    client: FakeClient, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("TOLD_S", "CHECK_S", "GIVE_UP_S"):
        monkeypatch.setattr(node_answer, name, 0.01)
    lost = chosen_tasks(client.view, ["shop_web"])[0]
    read = client.task_logs

    async def task_logs(task_id: TaskId, **options: Any) -> AsyncGenerator[TaskLines]:
        if task_id == lost.id:
            silent = SetNodeState(node_id=NodeId("idn1"), state=NodeState.SUSPECT, message="silent")
            client.view = then(client.view, silent)
            await asyncio.Event().wait()
        async for lines in read(task_id, **options):
            yield lines

    monkeypatch.setattr(client, "task_logs", task_logs)
    assert main(["service", "logs", "shop_web"], client.connect) == 0
    out, err = capsys.readouterr()
    assert err.splitlines() == [
        "waiting for n1, the node of shop_web.1@n1: silent",
        "warning: no log of shop_web.1@n1: its node does not answer: silent",
    ]
    assert "shop_web.2@n2 | 2 first" in out


def test_a_slot_that_no_task_has_is_said_to_be_none(client: FakeClient, capsys: Capture) -> None:
    assert main(["service", "logs", "shop_web.7"], client.connect) == 5
    assert capsys.readouterr().err == (
        "error: service shop_web has no task 7\n hint: meshswarm ps shop_web\n"
    )


def test_a_global_task_is_called_by_its_node_as_everywhere() -> None:
    assert _label(task(service("agent", mode=Mode.GLOBAL), 0), "n3") == "agent.n3@n3"


def test_old_and_new_tasks_of_a_slot_on_one_node_are_told_apart() -> None:
    view = with_stack(cluster_of("n1", "n2"), stack("shop", web=1))
    view = with_task(view, "shop_web", 1, "n1", TaskState.FAILED)
    first = chosen_tasks(view, ["shop_web"])
    assert {first[0].id: "shop_web.1@n1"} == labels(view, first, ())
    view = with_task(view, "shop_web", 1, "n1", TaskState.RUNNING)
    old, new = chosen_tasks(view, ["shop_web"])
    assert {new.id: f"shop_web.1.{new.id}@n1"} == labels(view, [new], ["shop_web.1@n1"]), "followed"
    both = {old.id: f"shop_web.1.{old.id}@n1", new.id: "shop_web.1@n1"}
    assert both == labels(view, [old, new], ())


@pytest.mark.parametrize("state", [TaskState.SHUTDOWN, TaskState.REJECTED])
def test_a_task_that_ended_before_it_ran_wrote_nothing(state: TaskState) -> None:
    view = with_task(shop(), "shop_web", 2, "n2", state)
    names = [(task.slot, task.status.state) for task in chosen_tasks(view, ["shop_web"])]
    assert (2, state) not in names
    view = with_task(shop(), "shop_web", 2, "n2", state, started_at_ms=AT)
    names = [(task.slot, task.status.state) for task in chosen_tasks(view, ["shop_web"])]
    assert (2, state) in names


# --- following ------------------------------------------------------------------------------------


def line(task: Task, text: str, at_ms: int | None) -> Line:
    return Line(task=task, node="n1", stream="stdout", at_ms=at_ms, text=text)


def test_a_followed_line_waits_a_moment_for_older_ones() -> None:
    one, other = chosen_tasks(shop(), ["shop_web.2", "shop_api"])
    lines = Settling(hold_s=0.3)
    lines.take(line(one, "b", 20), 1.0)
    lines.take(line(other, "a", 10), 1.2)
    assert [] == list(lines.ready(1.29)), "none has waited for long enough"
    assert [] == list(lines.ready(1.3)), "the older one has not"
    assert ["a", "b"] == [each.text for each in lines.ready(1.5)]
    lines.take(line(one, "d", 40), 2.0)
    lines.take(line(one, "no time", None), 2.0)
    lines.take(line(other, "c", 30), 2.0)
    assert ["c", "d", "no time"] == [each.text for each in lines.rest()]


def test_what_waits_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshswarm.actions.logs.order.LINES_MAX", 2)
    (task,) = chosen_tasks(shop(), ["shop_api"])
    lines = Settling(hold_s=float("inf"))
    for at_ms in (3, 1, 2):
        lines.take(line(task, str(at_ms), at_ms), 0.0)
    assert ["1"] == [each.text for each in lines.ready(0.0)]


def test_followed_logs_end_with_what_still_waited(client: FakeClient, capsys: Capture) -> None:
    seen = 0

    def change(view: View) -> View:
        nonlocal seen
        seen += 1
        if seen == 5:
            raise KeyboardInterrupt
        return view

    client.on_change = change
    assert main(["service", "logs", "shop_web", "-f"], client.connect) == 130
    assert [f"{n} {word}" for word in ("first", "second") for n in range(3)] == texts(capsys)


# --- searching, gaps and long logs ----------------------------------------------------------------


@pytest.mark.parametrize("command", ["logs shop", "stack logs shop", "service logs shop_web"])
def test_grep_prints_matching_lines(client: FakeClient, capsys: Capture, command: str) -> None:
    assert main([*command.split(), "--grep", "(?i)[12] SEC"], client.connect) == 0
    assert texts(capsys) == ["1 second", "2 second"]
    assert main([*command.split(), "--grep", "("], client.connect) == 2
    assert "not a valid regular expression" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("a b X c d", "-b |X -c"),
        ("X a X b c", "|X -a |X -b"),
        ("X a b X", "|X -a -b |X"),
        ("X a b c X X", "|X -a -- -c |X |X"),
        ("a b", ""),
    ],
)
def test_lines_around_a_match_are_those_of_its_task(client, capsys, written, expected):
    (one,) = chosen_tasks(client.view, ["shop_api"])
    client.written[one.id] = [
        TaskLines(stream="stdout", lines=(text,), at_ms=AT + n)
        for n, text in enumerate(written.split())
    ]
    assert main(["logs", "shop", "--grep", "X", "-C", "1"], client.connect) == 0
    shown = capsys.readouterr().out.replace("shop_api.1@n1", "").replace(" ", "")
    assert expected.split() == shown.split()


@pytest.mark.parametrize("command", ["logs shop_api", "stack logs shop", "service logs shop_api"])
def test_json_tells_a_match_from_its_context(client, capsys, command):
    arguments = [*command.split(), "-C", "2", "-o", "json"]
    assert main([*arguments, "--grep", "3 second"], client.connect) == 0
    rows = map(json.loads, capsys.readouterr().out.splitlines())
    assert [("3 first", True), ("3 second", False)] == [(x["line"], x["context"]) for x in rows]
    assert main(arguments, client.connect) == 2
    assert "needs --grep" in capsys.readouterr().err


def test_removed_and_broken_logs_are_named(client: FakeClient, capsys: Capture) -> None:
    async def task_logs(task_id: TaskId, **_: Any) -> AsyncGenerator[TaskLines]:
        if not client.view.tasks[task_id].is_live:
            raise NotFound("this node does not have the task")
        yield client.written[task_id][0]
        raise Unavailable("the stream broke")

    client.task_logs = task_logs
    assert main(["logs", "shop_web.1"], client.connect) == 0
    assert capsys.readouterr().err.splitlines() == [
        "warning: no log of shop_web.1@n1: its log was removed from its node",
        "warning: the log of shop_web.1@n2 breaks off: the stream broke",
    ]
    assert main(["logs", "shop_web.1", "--since", "1m"], client.connect) == 0
    assert "removed" not in capsys.readouterr().err


def test_last_words_stand_in_for_a_forgotten_task(client: FakeClient, capsys: Capture) -> None:
    old = chosen_tasks(client.view, ["shop_web"])[0]
    lines = (KeptLine(text="dying", at_ms=AT + 5), KeptLine(text="dead", at_ms=AT + 6))
    client.view = then(client.view, KeepLastWords(task_id=old.id, lines=lines))
    assert main(["logs", old.id], client.connect) == 0
    assert texts(capsys) == ["0 first", "0 second"]
    client.view = then(client.view, ForgetTask(task_id=old.id))
    assert main(["logs", "shop_web.1"], client.connect) == 0
    assert texts(capsys) == ["1 first", "dying", "dead", "1 second"]
    assert main(["logs", old.id, "--tail", "1", "-o", "json"], client.connect) == 0
    out, err = capsys.readouterr()
    assert json.loads(out).items() >= {"line": "dead", "kept": True}.items()
    assert "only the last lines of shop_web.1@n1 are kept" in err


@pytest.mark.parametrize(("limit", "size"), [("LINES_MAX", 5), ("CHARACTERS_MAX", 15)])
def test_a_log_larger_than_the_memory_is_sorted_while_it_is_read(
    client: FakeClient, capsys: Capture, monkeypatch: pytest.MonkeyPatch, limit: str, size: int
) -> None:
    monkeypatch.setattr(f"meshswarm.actions.logs.order.{limit}", size)
    printed: list[str] = []

    async def task_logs(task_id: TaskId, **_: Any) -> AsyncGenerator[TaskLines]:
        for at_ms in range(list(client.written).index(task_id), 200, 4):
            printed.extend(texts(capsys))
            assert at_ms - len(printed) < 10
            yield TaskLines(stream="stdout", at_ms=at_ms, lines=(f"{at_ms:03}",))

    client.task_logs = task_logs
    assert main(["logs", "shop"], client.connect) == 0
    assert printed + texts(capsys) == [f"{at_ms:03}" for at_ms in range(200)]
