"""The world around the nodes does what it says: time, processes, connections, disks."""

import asyncio
import random
from functools import partial

import pytest

from meshswarm.cluster.journal.files import JournalWrite
from meshswarm.cluster.snapshots.files import Stored
from meshswarm.errors import OutcomeUnknown, Unavailable
from meshswarm.forecast.clock import THREAD_MS, Clock, EventLoop, Violation
from meshswarm.forecast.disk import RETRY_MS, Adopt, Disk, Drop
from meshswarm.forecast.hosts import EPOCH_MS, Host, Shape
from meshswarm.forecast.trace import Trace
from meshswarm.ids import Index, NodeId, Term
from meshswarm.model.node import NodeRole
from meshswarm.raft.types import (
    ConfState,
    Entry,
    HardState,
    SnapshotMeta,
)
from tools.sim.network import GIVE_UP_MS, Destination, Network, Stream
from tools.sim.world import World


class Echo:
    """A process that says what it hears."""

    def __init__(self) -> None:
        self.heard: list[int] = []

    async def say(self, number: int) -> int:
        self.heard.append(number)
        return number


def network(clock: Clock) -> Network:
    return Network(clock, random.Random(1), Trace(clock))


def opened(clock: Clock) -> tuple[Destination[Echo], Echo, EventLoop]:
    destination: Destination[Echo] = Destination("there")
    echo, loop = Echo(), EventLoop(clock)
    destination.open(loop, echo)
    return destination, echo, loop


# --- time and processes -----------------------------------------------------------------------


def test_what_is_due_at_one_instant_happens_in_order() -> None:
    clock, seen = Clock(), list[int]()
    for number in (1, 2, 3):
        clock.after(5, partial(seen.append, number))
    clock.run_until(4)
    assert [] == seen
    clock.run_until(5)
    assert ([1, 2, 3], 5) == (seen, clock.now_ms)


def test_a_paused_process_makes_up_for_it_and_a_dead_one_never() -> None:
    clock, seen = Clock(), list[str]()
    paused, dead = EventLoop(clock), EventLoop(clock)
    paused.after(10, lambda: seen.append("paused"))
    dead.after(10, lambda: seen.append("dead"))
    paused.pause()
    dead.end()
    clock.run_until(20)
    assert [] == seen
    paused.resume()
    clock.run_until(20)
    assert ["paused"] == seen


def test_a_process_is_an_event_loop_whose_time_jumps() -> None:
    clock, seen = Clock(), list[object]()
    loop = EventLoop(clock)

    async def coroutine() -> None:
        event = asyncio.Event()
        asyncio.get_running_loop().call_later(0.05, event.set)
        async with asyncio.timeout(0.1):
            await event.wait()
        seen.append(clock.now_ms)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(3_600):
                await asyncio.Event().wait()
        seen.append(await asyncio.to_thread(lambda: clock.now_ms))

    loop.spawn(coroutine())
    clock.run_until(4_000_000)
    assert [50, 3_600_050 + THREAD_MS] == seen


async def test_a_world_within_a_real_event_loop_leaves_it_as_it_was() -> None:
    outer, clock, seen = asyncio.get_running_loop(), Clock(), list[object]()
    loop = EventLoop(clock)
    loop.run(lambda: seen.append(asyncio.get_running_loop()))
    clock.run_until(10)
    loop.end()
    assert ([loop], outer) == (seen, asyncio.get_running_loop())
    await asyncio.sleep(0)


def test_a_killed_process_does_nothing_any_more_that_others_see() -> None:
    clock = Clock()
    net = network(clock)
    destination, echo, _ = opened(clock)
    loop, seen = EventLoop(clock), list[str]()

    async def coroutine() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            seen.append("tidied up")
            await asyncio.sleep(1)
            await net.call(loop, "here", destination, "say", lambda there: there.say(1), 1_000)

    loop.spawn(coroutine())
    clock.run_until(10)
    loop.end()
    clock.run_until(5_000)
    assert (["tidied up"], []) == (seen, echo.heard)


def test_what_breaks_in_a_process_ends_the_world() -> None:
    clock = Clock()

    async def coroutine() -> None:
        raise ValueError("a mistake")

    EventLoop(clock).spawn(coroutine())
    with pytest.raises(Violation, match="a mistake"):
        clock.run_until(10)


# --- connections ------------------------------------------------------------------------------


def test_a_call_is_answered_refused_or_unknown() -> None:
    clock = Clock()
    net, me = network(clock), EventLoop(clock)
    destination, echo, _ = opened(clock)
    seen: list[object] = []

    async def ask(number: int) -> None:
        try:
            seen.append(
                await net.call(
                    me, "here", destination, "say", lambda there: there.say(number), 1_000
                )
            )
        except Unavailable as error:
            seen.append(type(error))

    me.spawn(ask(1))
    clock.run_until(100)
    net.cuts.add(("there", "here"))
    me.spawn(ask(2))
    clock.run_until(2_000)
    destination.close()
    net.cuts.clear()
    me.spawn(ask(3))
    clock.run_until(3_000)
    assert [1, OutcomeUnknown, Unavailable] == seen
    assert [1, 2] == echo.heard


@pytest.mark.parametrize(("silently", "until_ms"), [(False, 50), (True, 1_000)])
def test_a_process_that_dies_breaks_its_calls_but_not_without_power(
    silently: bool, until_ms: int
) -> None:
    clock = Clock()
    net, me = network(clock), EventLoop(clock)
    destination, _, there = opened(clock)
    there.pause()
    answer = net.call(me, "here", destination, "say", lambda echo: echo.say(1), 1_000)
    clock.run_until(20)
    there.end(silently=silently)
    assert not answer.done()
    clock.run_until(until_ms)
    assert isinstance(answer.exception(), OutcomeUnknown)


def test_a_stream_keeps_its_order_over_a_short_cut_and_breaks_in_a_long_one() -> None:
    clock = Clock()
    net, reader, writer = network(clock), EventLoop(clock), EventLoop(clock)
    stream: Stream[int] = Stream(net, ("w", writer), ("r", reader), "numbers")
    seen: list[object] = []

    async def read() -> None:
        try:
            while True:
                seen.append(await stream.next())
        except Unavailable:
            seen.append("broken")

    reader.spawn(read())
    net.cuts.add(("w", "r"))
    for number in (1, 2, 3):
        stream.push(number)
    clock.run_until(GIVE_UP_MS // 2)
    net.cuts.clear()
    clock.run_until(GIVE_UP_MS)
    assert [1, 2, 3] == seen
    net.cuts.add(("w", "r"))
    stream.push(4)
    clock.run_until(3 * GIVE_UP_MS)
    assert ([1, 2, 3, "broken"], True) == (seen, stream.is_over)


# --- disks ------------------------------------------------------------------------------------


def write(token: int, *indexes: int) -> JournalWrite:
    entries = tuple(Entry(Index(index), Term(token), b"") for index in indexes)
    return JournalWrite(token=token, hard_state=HardState(Term(token)), entries=entries)


def test_a_crash_keeps_a_beginning_of_what_was_on_its_way() -> None:
    assert {(1, (1, 1)), (2, (1, 2, 2)), (3, (1, 2, 2, 3))} == {crashed(seed) for seed in range(20)}


def crashed(seed: int) -> tuple[int, tuple[int, ...]]:
    """The term and the entries' terms on a disk that was at work on its second and third write."""
    clock, done = Clock(), list[int]()
    disk, loop = Disk(random.Random(seed)), EventLoop(clock)
    disk.submit(loop, write(1, 1, 2), lambda: done.append(1))
    clock.run_until(10)
    disk.submit(loop, write(2, 2, 3), lambda: done.append(2))
    disk.submit(loop, write(3, 4), lambda: done.append(3))
    loop.end()
    disk.crash()
    assert [1] == done
    return disk.hard_state.term, tuple(entry.term for entry in disk.entries)


def test_writes_become_durable_in_groups() -> None:
    clock, done = Clock(), list[int]()
    disk, loop = Disk(random.Random(1), sync_ms=(10, 10)), EventLoop(clock)
    for token in (1, 2, 3):
        disk.submit(loop, write(token, token), partial(done.append, token))
    clock.run_until(10)
    assert [1] == done
    clock.run_until(20)
    assert [1, 2, 3] == done


def test_a_stalled_disk_syncs_nothing_until_it_goes_on() -> None:
    clock, done = Clock(), list[int]()
    disk, loop = Disk(random.Random(1), stalled_until_ms=500), EventLoop(clock)
    disk.submit(loop, write(1, 1), lambda: done.append(1))
    clock.run_until(499)
    assert [] == done
    clock.run_until(510)
    assert [1] == done


def test_a_disk_that_fails_acknowledges_nothing_and_ends_its_manager() -> None:
    clock, done = Clock(), list[str]()
    disk = Disk(random.Random(1), sync_fails=True)
    disk.submit(EventLoop(clock), write(1, 1), lambda: done.append("durable"))
    clock.run_until(1_000)
    assert ([], True) == (done, disk.is_failing)
    world = World(random.Random(1), Shape(is_bare=True, workers=0, clients=1))
    world.clock.run_until(5_000)
    world.hosts[NodeId("m1")].disk.sync_fails = True
    world.clock.run_until(20_000)
    assert "m1" not in [manager.id for manager in world.managers()]


def test_a_full_disk_is_waited_out_and_acknowledges_nothing() -> None:
    clock, done = Clock(), list[str]()
    disk = Disk(random.Random(1))
    disk.is_full = True
    disk.submit(EventLoop(clock), write(1, 1), lambda: done.append("durable"))
    clock.run_until(5_000)
    assert [] == done
    assert disk.has_refused
    disk.is_full = False
    clock.run_until(5_000 + RETRY_MS)
    assert ["durable"] == done
    assert not disk.has_refused


def test_without_its_newest_snapshot_a_disk_has_the_one_before_if_the_log_reaches_it() -> None:
    def snapshot(index: int) -> Stored:
        conf = ConfState((NodeId("m1"),))
        return Stored(SnapshotMeta(Index(index), Term(1), conf), 0, b"")

    clock = Clock()
    disk, loop = Disk(random.Random(1)), EventLoop(clock)
    for step in (write(1, 1, 2, 3, 4), Adopt(snapshot(2)), Adopt(snapshot(4)), Drop(Index(2))):
        disk.submit(loop, step, lambda: None)
    clock.run_until(100)
    assert not disk.lose_snapshot()
    assert (disk.meta, disk.last_index) == (snapshot(2).meta, Index(4))
    assert disk.lose_snapshot()
    assert (disk.meta, disk.last_index, disk.is_damaged) == (None, Index(0), True)


def test_a_process_dies_between_two_calls_of_its_host() -> None:
    clock, seen = Clock(), list[str]()
    loop = EventLoop(clock)

    def die() -> None:
        seen.append("died")
        loop.end()

    def work() -> None:
        for number in range(5):
            loop.begin_io()
            seen.append(str(number))

    loop.crash_after = 2, die
    loop.after(1, work)
    loop.after(2, work)
    clock.run_until(10)
    assert ["0", "1", "died"] == seen


def test_a_clog_holds_messages_up_and_a_clock_keeps_its_jump() -> None:
    clock = Clock()
    net = network(clock)
    destination, _, _ = opened(clock)
    seen: list[int] = []
    net.clogs["here", "there"] = 400
    net.send("here", destination, "hello", lambda echo: seen.append(clock.now_ms))
    clock.run_until(399)
    assert [] == seen
    clock.run_until(410)
    assert 1 == len(seen)
    host = Host(id=NodeId("h"), role=NodeRole.MANAGER, clock=clock, rng=net.rng, disk=Disk(net.rng))
    host.skew_ms += 5_000
    host.set_clock_rate(2.0)
    clock.run_until(1_410)
    host.set_clock_rate(1.0)
    assert EPOCH_MS + 1_410 + 5_000 + 1_000 == host.wall_ms()


def test_a_log_is_broken_only_if_enough_others_are_whole() -> None:
    world = World(random.Random(1), Shape(is_bare=True, workers=0, clients=1))
    assert not world.has_sound_quorum()
    world.clock.run_until(5_000)
    m1, m2 = NodeId("m1"), NodeId("m2")
    assert world.has_sound_quorum(without=[m1], founders=True)
    assert not world.has_sound_quorum(without=[m1, m2])
    world.hosts[m2].disk.is_damaged = True
    assert not world.has_sound_quorum(without=[m1])
    world.end()


def test_a_disk_may_fail_only_if_each_step_towards_the_wanted_managers_keeps_a_quorum() -> None:
    world = World(random.Random(1), Shape(is_bare=True, workers=0, clients=1))
    world.clock.run_until(5_000)
    m1, m2, _ = (NodeId(name) for name in world.shape.founder_ids)
    assert world.has_sound_quorum(without=[m1])
    world.asked_managers.append(frozenset({m1, m2}))
    assert world.has_sound_quorum()
    assert not world.has_sound_quorum(without=[m1])
    world.end()
