"""A manager has a copy of each log of another node, with each line once, or with a named gap."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from meshswarm.agent.runtimes.interface import MAX_LINE
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.runtimes.process.output import TaskOutput
from meshswarm.agent.task_record import HeldState, TaskRecord
from meshswarm.errors import Invalid, NotFound, OutcomeUnknown, Unavailable
from meshswarm.features.kept_logs import agent, copies, sender
from meshswarm.features.kept_logs.decide import Batch, LogPlace, receivers
from meshswarm.formats import codec
from meshswarm.model.kept_logs import KeptLine, LogCopy
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import TaskState
from meshswarm.store.view import View
from tests.support.fake_cluster import cluster_of, stack, with_stack, with_task

AT = 1_700_000_000_000
VIEW = with_task(
    with_stack(cluster_of("n1", "n2", "n3"), stack("shop", web=1)),
    "shop_web",
    1,
    "n1",
    TaskState.RUNNING,
)
(TASK,) = VIEW.tasks.values()


def peer(name):
    return SimpleNamespace(id=f"id{name}", name=name)


class Manager:
    """A manager's copies, and the link to them."""

    def __init__(self, folder):
        self.folder, self.view, self.low = folder, VIEW, ""
        self.is_up, self.calls, self.loses_answer, self.refusal = True, 0, False, None
        self.copies = copies.LogCopies(folder, lambda: self.view, lambda: self.low)
        self.copies._is_loaded.set()

    async def start(self):
        self.copies = copies.LogCopies(self.folder, lambda: self.view, lambda: self.low)
        async with asyncio.TaskGroup() as group:
            work = group.create_task(self.copies.run(), name="copies")
            await self.rows()
            work.cancel()

    async def call(self, lane, method, body, payloads, *, timeout_s, caller="n1"):
        self.calls += 1
        if not self.is_up or self.refusal:
            raise self.refusal or Unavailable("no connection")
        request = SimpleNamespace(peer=peer(caller), body=body, payloads=payloads)
        reply = await self.copies.append(request)
        if self.loses_answer:
            self.loses_answer = False
            raise OutcomeUnknown("no answer")
        return reply

    async def rows(self, **more):
        reply = await self.copies.tell_list(SimpleNamespace(body={"targets": ["shop"], **more}))
        return codec.decode(b"".join(reply.payloads), list[LogCopy])

    async def row(self):
        (row,) = await self.rows()
        return row

    async def lines(self, **more):
        chunks = self.copies.tell_lines(SimpleNamespace(body={"targets": [TASK.id], **more}))
        return [line async for chunk in chunks for line in chunk.body["lines"]]


class Host:
    """The node of `TASK`, with a log like that of a container."""

    def __init__(self, folder, keeper, managers):
        self.keeper, self.managers, self.file = keeper, managers, folder / "log"
        self.written, self.reads, self.state = [], 0, HeldState.RUNNING
        self.file.touch()
        self.start()

    def start(self):
        self.sender = sender.LogSender(
            "idn1",
            lambda: [peer(name) for name in ("n1", *self.managers)],
            lambda manager: self.managers[manager.name],
            lambda _: self if self.state else None,
            self.keeper,
            10 << 20,
        )
        self.become(self.state)

    def become(self, state, spec=TaskSpec()):  # noqa: B008
        self.state = state
        held = state and SimpleNamespace(state=state, log_files=(str(self.file),))
        own = SimpleNamespace(task=TASK, spec=spec)
        self.record = TaskRecord(task_id=TASK.id, assignment=own, held=held, looked=True)
        self.sender.look(self.record)
        self.keeper.look(self.record)

    def write(self, *texts, at_ms=None, stream="stdout"):
        for text in texts:
            when = at_ms or AT + 1_000 * len(self.written)
            self.written.append(LogLine(stream=stream, text=text, at_ms=when))
        with self.file.open("a") as file:
            file.write("\n".join(texts) + "\n")

    async def logs(self, task_id, *, follow, tail, since_ms):
        self.reads += 1
        for line in self.written[-(tail or 0) :]:
            if line.at_ms >= since_ms:
                yield [line]

    async def send(self, *texts, **more):
        if texts:
            self.write(*texts, **more)
        return await self.sender.send_round()


@pytest.fixture
def world(tmp_path):
    """The host, and the managers in the order in which it chooses them."""
    names = [manager.name for manager in receivers("idn1", map(peer, ("n1", "n2", "n3")))]
    managers = {name: Manager(tmp_path / name) for name in names}
    keeper = agent.LogKeeper(tmp_path / "kept", lambda _: None, str, 10 << 20)
    keeper._is_loaded.set()
    return Host(tmp_path, keeper, managers), *managers.values()


def test_nodes_spread_over_the_other_managers_and_keep_their_order():
    managers = [peer(f"m{number}") for number in range(3)]
    orders = [receivers(f"idw{number}", managers) for number in range(30)]
    assert {"m0", "m1", "m2"} == {order[0].name for order in orders}
    for number, order in enumerate(orders):
        assert order[1:] == receivers(f"idw{number}", [x for x in managers if x != order[0]])
    assert [] == receivers("idm0", managers[:1])


async def test_each_line_arrives_once_also_among_equal_lines_of_one_millisecond(world):
    host, first, second = world
    await host.send("a", "a", at_ms=AT)
    await host.send("a", at_ms=AT)
    await host.send("older", at_ms=AT - 1, stream="stderr")
    await host.send("b")
    assert ["a", "a", "a", "older", "b"] == await first.lines()
    assert (["older", "b"], []) == (await first.lines(tail=2), await first.lines(tail=0))
    assert ("", "n1", []) == ((row := await first.row()).gap, row.node_name, await second.rows())


async def test_a_quiet_task_costs_no_read_and_no_call(world):
    host, first, _ = world
    await host.send("a")
    before = host.reads, first.calls
    for _ in range(3):
        await host.send()
    assert before == (host.reads, first.calls)


async def test_a_quiet_log_without_a_visible_file_is_read_less_often(world):
    host, first, _ = world
    host.file.unlink()
    for _ in range(20):
        await host.send()
    assert 6 == host.reads
    host.written.append(LogLine(stream="stdout", text="a", at_ms=AT))
    for _ in range(sender.BLIND_ROUNDS):
        await host.send()
    assert ["a"] == await first.lines()


async def test_restarts_and_a_lost_answer_repeat_no_line(world):
    host, first, second = world
    second.is_up = False
    await host.send("a")
    host.start()
    await host.send("b")
    await first.start()
    first.loses_answer = True
    assert not await host.send("c")
    await host.send("d")
    assert ["a", "b", "c", "d"] == await first.lines()


@pytest.mark.parametrize(
    "fault",
    [{"is_up": False}, {"low": "1 MB free"}, {"refusal": NotFound("release 0.6, or a witness")}],
    ids=["lost", "full", "without the method"],
)
async def test_the_next_manager_gets_the_whole_log(world, fault):
    host, first, second = world
    await host.send("a")
    vars(first).update(fault)
    await host.send("b")
    assert (["a"], ["a", "b"]) == (await first.lines(), await second.lines())
    vars(first).update(is_up=True, low="", refusal=None)
    second.is_up = False
    await host.send()
    assert ["a", "b"] == await first.lines()


async def test_a_removal_waits_for_no_manager_and_the_last_lines_follow_it(world):
    host, first, _ = world
    await host.send("a")
    host.write("bye")
    host.become(HeldState.EXITED)
    await host.keeper.keep(host, host.record)
    host.become(None)
    first.view = View()
    assert not (await first.row()).is_finished
    await host.send()
    row = await first.row()
    assert (["a", "bye"], True, False) == (await first.lines(), row.is_finished, row.is_ahead)
    assert not host.sender._tasks


async def test_a_node_alone_reads_nothing_and_forgets_its_removed_tasks(world):
    host, *_ = world
    host.managers = {}
    assert not await host.send("a")
    host.become(None)
    assert (0, {}) == (host.reads, host.sender._tasks)


async def test_the_output_of_run_is_not_sent(world):
    host, first, _ = world
    host.become(None)
    host.become(HeldState.RUNNING, SimpleNamespace(is_one_off=True))
    await host.send("secret")
    assert [] == await first.rows()


async def test_a_copy_says_that_it_has_lines_which_a_power_cut_took_from_the_host(world):
    host, first, _ = world
    await host.send("a", "b")
    del host.written[1:]
    host.state = HeldState.EXITED
    host.start()
    await host.send()
    assert (["a", "b"], True) == (await first.lines(), (await first.row()).is_ahead)


async def test_a_burst_is_sent_whole_and_a_flood_keeps_its_newest_lines(world, monkeypatch):
    host, first, _ = world
    for name, value in {"TAIL": 3, "BATCH_BYTES": 100, "WHOLE_READ_BYTES": 1}.items():
        monkeypatch.setattr(sender, name, value)
    monkeypatch.setattr(sender, "TASK_ALLOWANCE", (1_000, 0))
    host.start()
    await host.send("first")
    await host.send(*"abcdef")
    assert (["first", *"abcdef"], "") == (await first.lines(), (await first.row()).gap)
    await host.send(*map(str, range(100)))
    await host.send()
    assert [*map(str, range(10)), "97", "98", "99"] == (await first.lines())[7:]
    assert sender.TOO_FAST == (await first.row()).gap


async def test_a_clock_that_was_set_back_is_a_gap(world, monkeypatch):
    host, first, _ = world
    await host.send("a")
    monkeypatch.setattr(sender, "now_ms", lambda: AT - 60_000)
    await host.send("b", at_ms=AT - 60_000)
    assert sender.REWOUND == (await first.row()).gap


async def test_the_lines_of_a_process_come_once_although_their_times_change(world, tmp_path):
    host, first, _ = world
    folder = SimpleNamespace(
        log=lambda stream: host.file if stream == "stdout" else tmp_path / stream,
        times=lambda _: tmp_path / "no times",
    )

    async def logs(task_id, *, follow, tail, since_ms):
        output = TaskOutput(folder, tail, since_ms)
        while groups := output.read(last=True):
            for group in groups:
                yield group
        output.close()

    host.logs, long = logs, "x" * MAX_LINE
    for number, text in enumerate(["a\n", "a\n\nha", f"lf\n{long}y\nend"]):
        with host.file.open("a") as file:
            file.write(text)
        os.utime(host.file, (AT / 1_000 + number,) * 2)
        await host.send()
    assert ["a", "a", "", "half", long, "y"] == await first.lines()
    host.become(HeldState.EXITED)
    await host.keeper.keep(host, host.record)
    await host.send()
    assert ["a", "a", "", "half", long, "y", "end"] == await first.lines()
    assert "" == (await first.row()).gap


async def test_a_node_can_write_only_to_its_own_tasks_and_a_key_reads_only_its_stacks(world):
    host, first, _ = world
    await host.send("a")
    place = host.sender._tasks[TASK.id].place

    async def offer(caller, task_id, text="forged", **more):
        body = codec.unstructure(Batch(task_id=task_id, after=place, until=LogPlace(until_ms=1)))
        payloads = (codec.encode([KeptLine(text=text, **more)], list[KeptLine]),)
        return (await first.call(None, "", body, payloads, timeout_s=1, caller=caller)).body

    assert (None, None) == (await offer("n2", TASK.id), await offer("n1", "../unknown"))
    for wrong in ({"text": "x" * (MAX_LINE + 1)}, {"at_ms": 1 << 62}):
        with pytest.raises(Invalid):
            await offer("n1", TASK.id, **wrong)
    assert (["a"], []) == (await first.lines(stacks=["shop"]), await first.rows(stacks=["blog"]))
    with pytest.raises(NotFound):
        await first.lines(stacks=["blog"])


async def test_a_torn_copy_keeps_its_readable_lines_until_it_is_sent_again(world):
    host, first, _ = world
    await host.send("a")
    (file,) = first.folder.glob("*.gz")
    size = file.stat().st_size
    await host.send("b")
    os.truncate(file, size + 5)
    (first.folder / "other.cbor").touch()
    await first.start()
    assert (["a"], copies.TORN) == (await first.lines(), (await first.row()).gap)
    await host.send("c")
    await host.send()
    assert (["a", "b", "c"], "") == (await first.lines(), (await first.row()).gap)
    assert 2 == len(list(first.folder.iterdir()))


async def test_copies_stay_within_the_limits_of_kept_logs(world, monkeypatch):
    host, first, _ = world
    monkeypatch.setattr(copies, "TASK_LINES", 2)
    monkeypatch.setattr(copies, "FILES", 2)
    for text in "abcd":
        await host.send(text)
    assert (["c", "d"], copies.SHORTENED) == (await first.lines(), (await first.row()).gap)
    assert 2 == len(list(first.folder.glob("*.gz")))

    monkeypatch.setattr(agent, "KEPT_BYTES", 1)
    await first.copies.tidy()
    await host.send("e")
    assert (["e"], agent.NO_SPACE) == (await first.lines(), (await first.row()).gap)

    later_ms = copies.now_ms()
    monkeypatch.setattr(copies, "now_ms", lambda: later_ms)
    first.copies._expiry_ms = lambda: later_ms
    for view, count in ((VIEW, 1), (View(), 0)):
        first.view, later_ms = view, later_ms + 8 * 86_400_000
        await first.copies.tidy()
        assert count == len(await first.rows()), "a copy ages once its task is gone"
    assert [] == list(first.folder.iterdir())
