"""A node keeps the logs of removed tasks within its limits, and says what is missing."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.docker.volumes.volume_engine import VolumeEngine
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.serving.requests import Fullness, serve_logs
from meshswarm.agent.task_record import HeldState, TaskRecord
from meshswarm.errors import Corrupt, NotFound
from meshswarm.features.kept_logs import agent
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ROTATED
from meshswarm.model.kept_logs import KeptLog
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import DesiredState
from meshswarm.model.volume import Mount, MountKind
from tests.support.builders import service, task
from tests.support.managers import until


@asynccontextmanager
async def running(folder, low="", limit_bytes=10 << 20, runtime=None):
    keeper = agent.LogKeeper(
        folder, lambda _: runtime, lambda: low, limit_bytes, lambda: agent.now_ms()
    )
    async with asyncio.TaskGroup() as group:
        work = group.create_task(keeper.run(), name="keeper")
        yield keeper
        work.cancel()


async def remove(keeper, slot, *lines):
    async def logs(*_, **__):
        for text in lines:
            if callable(text):
                await text()
            else:
                yield [LogLine(stream="stdout", text=text, at_ms=1)]
        yield []

    keeper.look(record := ended(slot))
    keeper.look(record := evolve(record, assignment=None))
    await keeper.keep(SimpleNamespace(logs=logs), record)
    keeper.look(evolve(record, looked=True, held=None))


def ended(slot, *mounts):
    row = evolve(task(service("web"), slot), stack="shop")
    assignment = SimpleNamespace(task=row, spec=TaskSpec(mounts=mounts))
    held = SimpleNamespace(state=HeldState.EXITED, runtime_id=f"container {slot}")
    return TaskRecord(task_id=row.id, assignment=assignment, held=held)


async def gaps(keeper, **more):
    reply = await keeper.tell_list(SimpleNamespace(body={"targets": ["web"], **more}))
    return {x.task.slot: x.gap for x in codec.decode(b"".join(reply.payloads), list[KeptLog])}


async def lines(keeper, **more):
    chunks = keeper.tell_lines(SimpleNamespace(body={"targets": ["web.1"], **more}))
    return [line async for chunk in chunks for line in chunk.body["lines"]]


async def test_a_log_outlives_its_agent_and_stays_with_its_stack(tmp_path):
    async with running(tmp_path) as keeper:
        await remove(keeper, 1, "a", "ü\r", "c")
    (tmp_path / "torn.cbor").touch()
    async with running(tmp_path) as keeper:
        assert (["a", "ü\r", "c"], ["c"]) == (await lines(keeper), await lines(keeper, tail=1))
        assert {} == await gaps(keeper, stacks=["blog"])
        with pytest.raises(NotFound):
            await lines(keeper, stacks=["blog"])
        next(tmp_path.glob("*.gz")).write_bytes(b"")
        with pytest.raises(Corrupt):
            await lines(keeper)


async def test_old_logs_give_way_and_then_expire(tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "KEPT_BYTES", 50)
    async with running(tmp_path) as keeper:
        for day, expected in (
            (1, {1: ""}),
            (2, {1: "newer logs needed the space", 2: ""}),
            (10, {10: ""}),
        ):
            monkeypatch.setattr(agent, "now_ms", lambda day=day: day * 86_400_000)
            await remove(keeper, day, "line")
            assert expected == await gaps(keeper)
    assert 2 == len(list(tmp_path.iterdir()))


async def test_a_full_disk_gets_no_lines(tmp_path):
    async with running(tmp_path, low="1 MB free") as keeper:
        await remove(keeper, 1, "line")
        assert {1: "its node was low on space: 1 MB free"} == await gaps(keeper)


async def test_a_long_log_keeps_its_end_and_is_announced_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "TASK_LINES", 2)
    monkeypatch.setattr(agent, "AWAITED_S", 0.01)
    meanwhile = {}

    async def look():
        meanwhile.update(await gaps(keeper))

    async with running(tmp_path) as keeper:
        await remove(keeper, 1, "a", "b", look, "c", "d")
        assert {1: "its node is still copying it"} == meanwhile
        assert {1: "only its last 2 lines were kept"} == await gaps(keeper)
        assert ["c", "d"] == await lines(keeper)


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_a_log_is_not_missed_between_its_tasks_end_and_its_copy(
    tmp_path, monkeypatch, is_withdrawn
):
    async def logs(*_, **__):
        await asyncio.sleep(0.01)
        yield [LogLine(stream="stdout", text="a", at_ms=1)]

    async with running(tmp_path) as keeper:
        record = ended(1)
        record.assignment.task = evolve(record.assignment.task, desired=DesiredState.REMOVE)
        keeper.look(record)
        if is_withdrawn:
            keeper.look(evolve(record, assignment=None))
        monkeypatch.setattr(agent, "AWAITED_S", 0.01)
        assert {1: "its node is still copying it"} == await gaps(keeper)
        assert {} == await gaps(keeper, stacks=["blog"])
        monkeypatch.setattr(agent, "AWAITED_S", 60)
        async with asyncio.TaskGroup() as group:
            group.create_task(keeper.keep(SimpleNamespace(logs=logs), record), name="copy")
            assert {1: ""} == await gaps(keeper)


async def test_a_copy_that_runs_out_of_time_keeps_what_it_has_read(tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "SILENT_S", 0.01)
    async with running(tmp_path) as keeper:
        await remove(keeper, 1, "a", asyncio.Event().wait, "b")
        assert {1: "its end was not copied in time"} == await gaps(keeper)
        assert ["a"] == await lines(keeper)


async def test_a_container_that_somebody_else_removes_leaves_a_lasting_gap(tmp_path):
    async with running(tmp_path) as keeper:
        await remove(keeper, 1)
        keeper.look(record := ended(2))
        keeper.look(evolve(record, looked=True, held=None))
        await until(lambda: len(keeper._kept) == 2)
    async with running(tmp_path) as keeper:
        assert ({1: "", 2: agent.VANISHED}, []) == (await gaps(keeper), await lines(keeper))
        with pytest.raises(NotFound):
            await lines(keeper, targets=["web.2"])


async def test_the_log_of_a_database_outlives_the_move_that_takes_its_container(tmp_path):
    async def logs(*_, **__):
        yield [LogLine(stream="stdout", text="shut down", at_ms=1)]

    async with running(tmp_path, runtime=SimpleNamespace(logs=logs)) as keeper:
        keeper.look(record := ended(1, Mount(kind=MountKind.VOLUME, source="data", target="/d")))
        await until(lambda: bool(keeper._kept))
        assert {} == await gaps(keeper)
        keeper.look(evolve(record, looked=True, held=None))
        assert ({1: ""}, ["shut down"]) == (await gaps(keeper), await lines(keeper))


async def test_a_volume_waits_for_the_log_even_before_the_node_has_seen_the_end(tmp_path):
    on_disk = {}

    async def logs(*_, **__):
        yield [LogLine(stream="stdout", text="shut down", at_ms=1)]

    def note_removal(container):
        on_disk[container] = {path.suffix for path in tmp_path.iterdir()}

    record = ended(1, Mount(kind=MountKind.VOLUME, source="data", target="/d"))
    runs = SimpleNamespace(state=HeldState.RUNNING, runtime_id=record.held.runtime_id)
    async with running(tmp_path, runtime=SimpleNamespace(logs=logs)) as keeper:
        keeper.look(evolve(record, held=runs))
        asyncio.get_running_loop().call_later(0.05, keeper.look, record)
        engine = SimpleNamespace(await_log=keeper.await_copy, remove=note_removal)
        await asyncio.to_thread(VolumeEngine.remove_ended, engine, runs.runtime_id)
    assert {runs.runtime_id: {".gz", ".cbor"}} == on_disk


async def test_a_cancelled_copy_is_not_announced_for_ever(tmp_path):
    async def cancel():
        raise asyncio.CancelledError

    async with running(tmp_path) as keeper:
        with pytest.raises(asyncio.CancelledError):
            await remove(keeper, 1, "a", cancel)
        keeper.look(evolve(ended(1), looked=True, held=None))
        await until(lambda: bool(keeper._kept))
        assert {1: agent.VANISHED} == await gaps(keeper)


async def test_a_log_near_the_limit_of_its_node_may_lack_its_beginning(tmp_path):
    async with running(tmp_path, limit_bytes=1_000) as keeper:
        await remove(keeper, 1, *"abc")
        await remove(keeper, 2, *"abcdefghijklm")
        assert {1: "", 2: ROTATED} == await gaps(keeper)


@pytest.mark.parametrize(
    ("since_ms", "until_ms", "times"),
    [(0, None, 1), (1_000, None, 1), (4_500, None, 0), (0, 5_003, 0)],
    ids=["whole", "begins later than asked", "reaches back far enough", "written while followed"],
)
def test_only_lines_that_were_asked_for_may_be_missing(since_ms, until_ms, times):
    fullness = Fullness(1_000, since_ms, until_ms)
    log = (LogLine(stream="stdout", text="a", at_ms=at_ms) for at_ms in range(5_000, 5_030))
    assert times == sum(fullness.is_reached_by([line]) for line in log)


@pytest.mark.parametrize("text", ["a" * 900, "ж" * 450, "<" * 150, "\x1b" * 150, '"' * 450])
def test_a_line_counts_with_the_space_that_the_engine_needs_for_it(text):
    assert Fullness(1_000).is_reached_by([LogLine(stream="stdout", text=text, at_ms=1)])


@pytest.mark.parametrize(("tail", "said"), [(None, [ROTATED]), (21, [ROTATED]), (20, [])])
async def test_a_full_log_is_named_unless_it_has_all_lines_that_were_asked_for(tail, said):
    async def logs(*_, **__):
        yield 20 * [LogLine(stream="stdout", text="a", at_ms=1)]

    serve_logs(endpoint := Mock(), lambda _: SimpleNamespace(logs=logs), 1_000)
    chunks = endpoint.on_stream.call_args.args[1](SimpleNamespace(body={"task": "t", "tail": tail}))
    assert said == [chunk.body["gap"] async for chunk in chunks if "gap" in chunk.body]
