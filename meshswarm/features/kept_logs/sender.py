"""Send the new lines of this node's tasks to one manager on another node.

The lines come from the logs that the runtimes have written, so no task ever waits for the manager.
The manager alone remembers how far each copy reaches. A sender that starts, or turns to another
manager, asks for these places and goes on from there.
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import cast

from attrs import Factory, define

from meshswarm.agent.runtimes.interface import DamagedLog, Runtime
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.serving.requests import FRAME_BYTES, Fullness
from meshswarm.agent.task_record import HeldState, TaskRecord
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.kept_logs.agent import LogKeeper
from meshswarm.features.kept_logs.decide import (
    APPEND,
    GAP_CHARS,
    Allowance,
    Batch,
    LogPlace,
    Reading,
    Receipt,
    receivers,
)
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ROTATED
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.model.kept_logs import KeptLine
from meshswarm.pacing.wall_clock import now_ms

log = logging.getLogger(__name__)

ROUND_S, LONGEST_PAUSE_S, ANSWER_S = 2.0, 30.0, 5.0
"""The time between two looks at the logs' files; the longest pause while no manager takes lines;
and how long a manager may take for one batch."""

BLIND_ROUNDS, FAILED_ROUNDS = 5, 30
"""The most rounds between two reads of a quiet log without a visible file, and of one that
cannot be read."""

TAIL, TAIL_BYTES = 1_000, 256 << 10
"""The end of a log that each round may send. To get more, the runtime must read the whole log."""

BATCH_BYTES = 256 << 10

TASK_ALLOWANCE, NODE_ALLOWANCE = (24 << 20, 64 << 10), (96 << 20, 512 << 10)
"""The bytes that may be sent beyond the ends of logs: at once, and then in each second."""

WHOLE_READ_BYTES = 2 << 20
"""The share of the allowances that reading a whole log takes, besides its new lines."""

READ_S = 60.0
"""How long the sending of one log may take in one round."""

TOO_FAST = "it has written faster than its node may copy"
REWOUND = "its node's clock was set back, or its log was emptied"

type Groups = AsyncGenerator[Sequence[LogLine]]


class _ReceiverFailed(Exception):
    """Raised if a manager does not take a batch. Errors of the log itself stay `MeshswarmError`."""


class _OutOfStep(Exception):
    """Raised if a pass must begin again, because the copy or the log has changed meanwhile."""


@define
class _Sent:
    """The known state of one task's copy."""

    task_id: TaskId
    files: tuple[str, ...] = ()
    has_ended: bool = False
    is_removed: bool = False
    place: LogPlace | None = None
    """None until the receiver has been asked."""
    is_finished: bool = False
    sizes: object = None
    """The state of `files` before the last complete read."""
    pause: int = 0
    rounds_left: int = 0
    allowance: Allowance = Factory(lambda: Allowance(*TASK_ALLOWANCE))

    def rest(self, most_rounds: int) -> None:
        """Leave out twice as many rounds as the last time, within this limit."""
        self.pause = min(most_rounds, 2 * self.pause or 1)
        self.rounds_left = self.pause - 1


class LogSender:
    """Keeps the copies of this node's logs up to date. Other arguments are as for `LogKeeper`."""

    def __init__(
        self,
        node_id: NodeId,
        managers: Callable[[], Sequence[Peer]],
        link_to: Callable[[Peer], Link],
        runtime_of: Callable[[TaskId], Runtime | None],
        keeper: LogKeeper,
        limit_bytes: int,
    ) -> None:
        self._node_id, self._managers, self._link_to = node_id, managers, link_to
        self._runtime_of, self._keeper, self._limit_bytes = runtime_of, keeper, limit_bytes
        self._tasks: dict[TaskId, _Sent] = {}
        self._receiver: Peer | None = None
        self._has_tasks = asyncio.Event()
        self._allowance = Allowance(*NODE_ALLOWANCE)

    def look(self, record: TaskRecord) -> None:
        """Note a changed record of a task. The output of `run` belongs to its client alone."""
        key, held, own = record.task_id, record.held, record.assignment
        sent = self._tasks.get(key)
        if held is None:
            if record.looked and sent is not None:
                sent.has_ended, sent.is_removed, sent.rounds_left = True, True, 0
                if sent.is_finished or self._receiver is None:
                    del self._tasks[key]
            return
        if held.state is HeldState.CREATED or (not sent and (not own or own.spec.is_one_off)):
            return
        sent = self._tasks.setdefault(key, sent or _Sent(key))
        if sent.has_ended != (held.state is HeldState.EXITED):
            sent.has_ended, sent.is_finished, sent.rounds_left = not sent.has_ended, False, 0
        sent.files = held.log_files or sent.files
        self._has_tasks.set()

    async def run(self) -> None:
        """Send new lines in rounds, until cancelled."""
        pause_s = ROUND_S
        while True:
            await self._has_tasks.wait()
            await asyncio.sleep(pause_s)
            is_sent = await self.send_round()
            pause_s = ROUND_S if is_sent else min(LONGEST_PAUSE_S, 2 * pause_s)
            if not self._tasks:
                self._has_tasks.clear()

    async def send_round(self) -> bool:
        """Send the new lines of all tasks. Return whether there is a manager that takes them."""
        order = receivers(self._node_id, self._managers())
        for peer in sorted(order, key=lambda peer: peer != self._receiver):
            link = self._link_to(peer)
            if peer != self._receiver or not link.is_up:
                self._turn_to(peer)
            try:
                await self._send_all(link)
            except _ReceiverFailed as failure:
                log.debug("no copies of logs on manager=%s: %s", peer.name, failure)
            else:
                return True
        self._turn_to(None)
        self._tasks = {key: sent for key, sent in self._tasks.items() if not sent.is_removed}
        return False

    def _turn_to(self, peer: Peer | None) -> None:
        self._receiver = peer
        for sent in self._tasks.values():
            sent.place, sent.sizes, sent.is_finished, sent.rounds_left = None, None, False, 0

    async def _send_all(self, link: Link) -> None:
        due = [sent for sent in self._tasks.values() if not sent.is_finished]
        found = await asyncio.to_thread(list, map(_sizes, due)) if due else []
        for sent, sizes in zip(due, found, strict=True):
            if sent.rounds_left:
                sent.rounds_left -= 1
            elif sent.has_ended or sizes is None or sizes != sent.sizes:
                await self._attend(link, sent, sizes)

    async def _attend(self, link: Link, sent: _Sent, sizes: list[tuple[int, int]] | None) -> None:
        """Bring one copy up to date, and note when to read its log again."""
        is_short = sizes is not None and sum(size for size, _ in sizes) <= TAIL_BYTES
        was_removed = sent.is_removed
        try:
            if sent.place is None:
                await self._offer(link, sent, Batch(task_id=sent.task_id))
            before = sent.place
            if before is not None and not sent.is_finished:
                async with asyncio.timeout(READ_S):
                    is_complete = await self._send_log(link, sent, before, is_short=is_short)
                sent.sizes = sizes if is_complete else None
                if not is_complete:
                    return
            if sent.place is None or (sizes is None and sent.place == before):
                sent.rest(BLIND_ROUNDS)
            else:
                sent.pause = 0
        except _OutOfStep:
            sent.sizes = None
            return
        except (MeshswarmError, TimeoutError) as error:
            log.debug("cannot copy the log of task=%s: %s", sent.task_id, error)
            if sent.is_removed == was_removed:
                sent.rest(FAILED_ROUNDS)
        if was_removed or (sent.is_removed and sent.is_finished):
            self._tasks.pop(sent.task_id, None)

    async def _send_log(self, link: Link, sent: _Sent, start: LogPlace, *, is_short: bool) -> bool:
        """Send the lines behind `start`, within the allowances. Return whether that was all."""
        reading, send = Reading(start, sent.has_ended), partial(self._send_pass, link, sent)
        source = partial(self._lines_of, sent, start.since_ms)
        may_read_all = self._bytes_left(sent) >= 2 * WHOLE_READ_BYTES
        # The end of a log lacks the output of `pre_start`, so the first and last pass read it all.
        if (sent.has_ended or not start.until_ms) and (is_short or may_read_all):
            return await send(reading, source(None))
        end, damage = await _collected(source(TAIL))
        if may_read_all and (len(end) >= TAIL or _size(end) > TAIL_BYTES):
            self._use(sent, WHOLE_READ_BYTES)
            return await send(reading, source(None))
        end, gap = _within_limit(reading, end)
        await self._finish(link, sent, reading, end, damage or gap)
        return True

    async def _lines_of(self, sent: _Sent, since_ms: int, tail: int | None) -> Groups:
        """Yield lines of the task's log; of the kept one as soon as that exists."""
        key, runtime = sent.task_id, self._runtime_of(sent.task_id)
        is_kept = sent.is_removed or (sent.has_ended and self._keeper.has_lines(key))
        if is_kept:
            groups: Groups = self._keeper.lines_of(key, tail)
        elif runtime is None:
            raise Unavailable("its runtime has not listed it")
        else:
            groups = cast(Groups, runtime.logs(key, follow=False, tail=tail, since_ms=since_ms))
        async with aclosing(groups):
            async for group in groups:
                yield [line for line in group if (line.at_ms or since_ms) >= since_ms]
        if sent.has_ended and not is_kept and (sent.is_removed or self._keeper.has_lines(key)):
            raise _OutOfStep  # the removal of the task may have cut this pass short

    async def _send_pass(self, link: Link, sent: _Sent, reading: Reading, groups: Groups) -> bool:
        """Send the new ones of these lines. Return False if the allowances end before they do."""
        lines, size_bytes = list[LogLine](), 0
        fullness, gap = Fullness(self._limit_bytes, reading.start.since_ms), ""
        try:
            async with aclosing(groups):
                async for group in groups:
                    gap = ROTATED if fullness.is_reached_by(group) else gap
                    for line in filter(reading.is_new, group):
                        lines.append(line)
                        size_bytes += len(line.text) + FRAME_BYTES
                        if size_bytes < BATCH_BYTES:
                            continue
                        until = reading.place(is_complete=False)
                        part = Batch(task_id=sent.task_id, after=sent.place, until=until, gap=gap)
                        await self._offer(link, sent, part, lines)
                        self._use(sent, size_bytes)
                        lines, size_bytes = [], 0
                        if self._bytes_left(sent) <= 0:
                            return False
        except DamagedLog as damage:
            gap = damage.message
        await self._finish(link, sent, reading, lines, gap)
        return True

    async def _finish(
        self, link: Link, sent: _Sent, reading: Reading, lines: Sequence[LogLine], gap: str
    ) -> None:
        """Send the last lines of a complete pass, unless the pass has found nothing new."""
        start, until, has_ended = reading.start, reading.place(is_complete=True), reading.has_ended
        is_ahead = has_ended and start.until_ms > 0 and not reading.has_reached_start
        if not has_ended and (reading.has_shrunk or now_ms() < start.since_ms):
            gap = REWOUND
        if lines or gap or has_ended or until != sent.place:
            last = Batch(
                task_id=sent.task_id,
                after=sent.place,
                until=until,
                gap=gap[:GAP_CHARS],
                is_last=has_ended,
                is_ahead=is_ahead,
            )
            await self._offer(link, sent, last, lines)

    async def _offer(
        self, link: Link, sent: _Sent, batch: Batch, lines: Sequence[LogLine] = ()
    ) -> None:
        """Send one batch, and note the receiver's answer."""
        rows = [KeptLine(text=x.text, at_ms=x.at_ms, is_stderr=x.stream == "stderr") for x in lines]
        body, payload = codec.unstructure(batch), codec.encode(rows, list[KeptLine])
        sent.place = None  # until the answer says whether the batch was added
        try:
            reply = await link.call(Lane.BULK, APPEND, body, (payload,), timeout_s=ANSWER_S)
            receipt: Receipt | None = codec.structure(reply.body, Receipt | None, lenient=True)
        except MeshswarmError as error:
            raise _ReceiverFailed(error.message) from error
        if receipt is not None:
            sent.place, sent.is_finished = receipt.place, receipt.is_finished and sent.has_ended
        if batch.after is not None and sent.place != batch.until:
            raise _OutOfStep

    def _bytes_left(self, sent: _Sent) -> float:
        now_s = asyncio.get_running_loop().time()
        return min(sent.allowance.left(now_s), self._allowance.left(now_s))

    def _use(self, sent: _Sent, size_bytes: int) -> None:
        sent.allowance.use(size_bytes)
        self._allowance.use(size_bytes)


def _sizes(sent: _Sent) -> list[tuple[int, int]] | None:
    """Return the size and time of each file of the log; None if this node cannot see them."""
    try:
        found = [os.stat(path) for path in sent.files]
    except OSError:
        return None
    return [(status.st_size, status.st_mtime_ns) for status in found] or None


def _size(lines: Sequence[LogLine]) -> int:
    return sum(len(line.text) + FRAME_BYTES for line in lines)


def _within_limit(reading: Reading, end: Sequence[LogLine]) -> tuple[list[LogLine], str]:
    """Return the last new lines that one round may send, and the gap before them."""
    fresh = list(filter(reading.is_new, end))
    first, size_bytes = len(fresh), 0
    while first and size_bytes <= TAIL_BYTES:
        first -= 1
        size_bytes += len(fresh[first].text) + FRAME_BYTES
    return fresh[first:], TOO_FAST if first or len(fresh) >= TAIL else ""


async def _collected(groups: Groups) -> tuple[list[LogLine], str]:
    """Return all readable lines, and why others were lost."""
    lines: list[LogLine] = []
    try:
        async for group in groups:
            lines += group
    except DamagedLog as damage:
        return lines, damage.message
    return lines, ""
