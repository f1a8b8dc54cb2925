"""A deploy reports crash loops as failures, with the last lines of the log."""

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import cast

import pytest
from attrs import evolve

from meshswarm.actions.events import Event, ignore
from meshswarm.actions.stacks.waiting_tasks import try_again, waiting
from meshswarm.actions.waiting import wait
from meshswarm.actions.waiting.slots import READY_MS, WaitGoal, crash_loops, progress
from meshswarm.answers import TaskLines
from meshswarm.cli.main import main
from meshswarm.client import Client
from meshswarm.control.services.crash_loops import LOOP_FAILURES
from meshswarm.errors import NotFound, Unavailable
from meshswarm.model.task import TaskState
from meshswarm.store.commands import Command
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Table, View
from tests.support.fake_cluster import FakeClient, cluster_of, running, with_task

Capture = pytest.CaptureFixture[str]

COMPOSE = """services:
  db: {x-meshswarm: {runtime: process}, command: ["serve"]}
  web: {x-meshswarm: {runtime: process}, command: ["crash"]}
"""


class Crashing(FakeClient):
    """Every task of it has written the same lines."""

    async def task_logs(self, task_id, *, follow, tail, since_ms):  # type: ignore[no-untyped-def]
        lines = ("starting", "reading settings", "", "\x1b[31mno DATABASE_URL\x1b[0m", "")
        yield TaskLines(stream="stderr", lines=lines, at_ms=1, times=(1, 2, 3, 4, 5))


@pytest.fixture
def client() -> FakeClient:
    client = Crashing(evolve(cluster_of("n1", "n2"), clock_ms=1_700_000_000_000))
    client.on_change = running
    return client


@pytest.fixture
def compose(tmp_path: Path) -> str:
    (tmp_path / "compose.yml").write_text(COMPOSE)
    return str(tmp_path / "compose.yml")


def test_a_deploy_of_what_keeps_failing_ends_with_1_and_its_last_lines(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    for _ in range(2):  # deployed again while it crash-loops it is no better
        assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
        said = capsys.readouterr().err.splitlines()
        assert said[-5].startswith("  - shop_web.1 failed 7 times on n")
        assert said[-5].endswith(": it ended with exit code 3")
        assert [said[-6], *said[-4:]] == [
            "error: shop_web keeps failing; the cluster goes on starting it",
            "  - shop_web.1 | starting",
            "  - shop_web.1 | reading settings",
            "  - shop_web.1 | no DATABASE_URL",
            " hint: meshswarm logs shop_web.1",
        ]
        assert "runs as the file says" not in "\n".join(said)


def test_what_waits_for_a_crash_loop_does_not_delay_the_verdict(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    Path(compose).write_text(
        COMPOSE
        + """  proxy: {x-meshswarm: {runtime: process}, command: ["serve"], depends_on: [web]}
  cdn: {x-meshswarm: {runtime: process}, command: ["serve"], depends_on: [proxy]}
"""
    )
    assert main(["deploy", compose, "--name", "shop", "--timeout", "3"], client.connect) == 1
    said = capsys.readouterr().err
    assert "error: shop_web keeps failing; the cluster goes on starting it" in said
    assert "no DATABASE_URL" in said


def test_an_unchanged_file_tries_tasks_that_wait_after_failures_at_once(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    while not waiting(client.view, ["shop_web"]):
        client.view = running(client.view)
    [late] = waiting(client.view, ["shop_web"])
    capsys.readouterr()
    assert main(["deploy", compose, "--name", "shop", "--detach"], client.connect) == 0
    said = capsys.readouterr().err
    assert f"shop_web.1 waited after {late.attempt} failures; it is tried again now" in said
    mended = running(running(client.view))
    newest = max(mended.tasks.values(), key=lambda task: task.created_at_ms)
    assert newest.service_name == "shop_web"
    assert (newest.attempt, newest.not_before_ms) == (0, 0)


def test_two_deploys_at_once_may_both_end_the_same_wait(client: FakeClient, compose: str) -> None:
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    while not waiting(client.view, ["shop_web"]):
        client.view = running(client.view)
    seen = client.view
    client.on_change = None

    async def read(*_: Table) -> View:
        return seen

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "read", read)
        for _ in range(2):
            asyncio.run(try_again(cast(Client, client), ["shop_web"], ignore))


def test_during_an_upgrade_a_deploy_says_that_the_delays_stay(
    client: FakeClient, compose: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    while not waiting(client.view, ["shop_web"]):
        client.view = running(client.view)

    async def propose(_: Command) -> Outcome:
        raise Unavailable("n2 still runs meshswarm 0.1.0, which does not know this")

    monkeypatch.setattr(client, "propose", propose)
    events: list[Event] = []
    asyncio.run(try_again(cast(Client, client), ["shop_web"], events.append))
    assert list(map(str, events)) == [
        "tasks that failed start after their delays: n2 still runs meshswarm 0.1.0, which does not "
        "know this"
    ]


def test_an_update_that_fails_ends_with_the_last_lines_of_what_failed(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    Path(compose).write_text(COMPOSE.replace("crash", "serve"))
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 0
    for action, code in (("pause", 1), ("rollback", 9)):
        arguments = ["--command", "crash", "--env-add", f"A={action}", "--failure-action", action]
        assert main(["service", "update", "shop_web", *arguments], client.connect) == code
        said = capsys.readouterr().err.splitlines()
        assert said[-4:-1] == [
            "  - shop_web.1 | starting",
            "  - shop_web.1 | reading settings",
            "  - shop_web.1 | no DATABASE_URL",
        ]


def test_scaling_what_keeps_failing_ends_with_1(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    main(["deploy", compose, "--name", "shop", "--detach"], client.connect)
    assert main(["service", "scale", "shop_web=2"], client.connect) == 1
    assert "error: shop_web keeps failing" in capsys.readouterr().err


def test_a_failure_counts_only_once_all_others_are_ready(client: FakeClient, compose: str) -> None:
    """The web server of most stacks fails until its database answers."""
    main(["deploy", compose, "--name", "shop", "--detach"], client.connect)
    goal = WaitGoal(whole=frozenset({"shop_db", "shop_web"}))
    view, failures = client.view, []
    while not crash_loops(slots := progress(view, goal)):
        failures += [slot.failures for slot in slots if slot.failures]
        view = running(view)
    [web] = crash_loops(slots)
    assert web.failed is not None
    [db] = (task for task in view.tasks.values() if task.service_name == "shop_db")
    assert web.failed.not_before_ms - db.status.since_ms >= READY_MS
    assert max(failures) > LOOP_FAILURES, "which would have been enough of a service alone"


def test_why_tells_a_crash_once_with_its_last_lines_and_how_often(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    capsys.readouterr()
    assert main(["why", "shop_web"], client.connect) == 0
    said = capsys.readouterr().out.splitlines()
    [before] = [line for line in said if "before:" in line]
    assert before.startswith("  before: failed 7 times, last on n")
    assert said[-3:] == ["    | starting", "    | reading settings", "    | no DATABASE_URL"]


def test_why_does_not_miss_the_log_of_a_container_that_was_removed(
    client: FakeClient, compose: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def removed(*args: object, **kwargs: object) -> AsyncGenerator[TaskLines]:
        raise NotFound("this node does not have task t1")
        yield

    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    monkeypatch.setattr(client, "task_logs", removed)
    capsys.readouterr()
    assert main(["why", "shop_web"], client.connect) == 0
    out, err = capsys.readouterr()
    assert ("before: failed 7 times" in out, err) == (True, "")


def test_what_fails_and_is_not_restarted_ends_a_deploy_with_its_last_lines(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    once = COMPOSE.replace('["crash"]', '["crash"], deploy: {restart_policy: {condition: none}}')
    (tmp_path / "compose.yml").write_text(once)
    file = str(tmp_path / "compose.yml")
    assert main(["deploy", file, "--name", "shop"], client.connect) == 1
    said = capsys.readouterr().err.splitlines()
    assert said[-6] == "error: shop_web has failed, and is not started again"
    assert said[-2] == "  - shop_web.1 | no DATABASE_URL"


async def test_a_wait_fails_with_the_clients_own_error() -> None:
    """Not with a group of errors, which nobody expects."""

    async def views() -> AsyncGenerator[View]:
        yield cluster_of("n1")
        raise Unavailable("no manager could answer")

    async def follow() -> None:
        async with wait.latest_of(views()) as latest:
            while True:
                await latest.next()

    with pytest.raises(Unavailable, match="no manager could answer"):
        await follow()


def test_a_wait_ends_though_the_cluster_has_nothing_new_to_tell(
    client: FakeClient, compose: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A task that runs has done so for long enough some time later."""
    monkeypatch.setattr(wait, "AGAIN_S", 0.01)
    Path(compose).write_text(
        "services: {db: {x-meshswarm: {runtime: process}, command: [serve],"
        " deploy: {update_config: {monitor: 100ms}}}}"
    )

    def until_it_runs(view: View) -> View:
        after = running(view)
        if any(task.is_healthy for task in after.tasks.values()):
            client.on_change = None
        return after

    client.on_change = until_it_runs
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 0


def test_what_cannot_be_started_at_all_has_no_log_to_show(
    client: FakeClient, compose: str, capsys: Capture
) -> None:
    Path(compose).write_text(
        "services: {web: {x-meshswarm: {runtime: process}, command: [serve],"
        " deploy: {restart_policy: {condition: none}}}}"
    )

    def reject(view: View) -> View:
        if view.tasks:
            return view
        message = "port 80 is taken on this node"
        return with_task(view, "shop_web", 1, "n1", TaskState.REJECTED, message=message)

    client.on_change = reject
    assert main(["deploy", compose, "--name", "shop"], client.connect) == 1
    assert capsys.readouterr().err.splitlines()[-3:] == [
        "error: shop_web has failed, and is not started again",
        "  - shop_web.1 rejected on n1: port 80 is taken on this node",
        " hint: meshswarm why shop_web",
    ]


@pytest.mark.parametrize("length", [1, 2])
def test_a_chain_that_waits_for_a_final_failure_ends_a_deploy_with_that_failure(
    client: FakeClient, compose: str, capsys: Capture, length: int
) -> None:
    chain = [
        "  api: {x-meshswarm: {runtime: process}, command: [serve],"
        " depends_on: {web: {condition: service_completed_successfully}}}\n",
        "  cdn: {x-meshswarm: {runtime: process}, command: [serve], depends_on: [api]}\n",
    ]
    once = COMPOSE.replace('["crash"]', '["crash"], restart: "no"')
    Path(compose).write_text(once + "".join(chain[:length]))
    assert main(["deploy", compose, "--name", "shop", "--timeout", "3"], client.connect) == 1
    said = capsys.readouterr().err
    assert "error: shop_web has failed, and is not started again" in said
    assert "shop_web.1 | no DATABASE_URL" in said
