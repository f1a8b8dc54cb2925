"""The watchdog: a process that keeps deadlines in the kernel, and ends tasks at their deadlines.

It takes one line of JSON on each connection, and answers with one. A watchdog serves the agents of
later releases too, so fields may only be added. It ends when it has no task left.
"""

import json
import logging
import os
import resource
import select
import signal
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from attrs import Factory, define, evolve, fields_dict, frozen

from meshswarm.agent.fence import processes
from meshswarm.agent.fence.kernel import KernelFence, StartFence
from meshswarm.agent.network.programs import Nftables
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.procfs import Mark, boot_ms
from meshswarm.formats.durable_file import stderr_handler

log = logging.getLogger(__name__)

STARTING_MS, ENDING_MS, RETRY_MS, RUNNING_MS = 10, 100, 1_000, 5_000
"""The time between two looks at the processes of a task, by its state."""

AGENT_FIRST_MS = 1_000
"""How long the agent may send the stop signal itself. Many programs take a second one as a kill."""

LATE_START_MS = 600_000
"""How long after its deadline a container is expected to be started by an engine that hangs."""

START_UNDER_WAY_MS = 10_000
"""How long after a permit was withdrawn a start by hand is expected that has found it in time."""

IDLE_MS = 5_000
"""How long the watchdog stays without a task."""


@frozen(kw_only=True)
class Order:
    """A task as the agent describes it; see `Leased`."""

    until_ms: int
    lease_ms: int
    grace_ms: int
    stop_signal: int
    container: str = ""
    process: tuple[int, int] | None = None
    """The id and start time of a plain process."""
    is_starting: bool = False
    can_be_cut: bool = False
    must_be_cut: bool = False
    addresses: Sequence[str] = ()
    permit: str = ""
    """The link without which the engine refuses to start the container (`start_permits`)."""
    held_until_ms: int = 0
    companions: Sequence[str] = ()


@define(kw_only=True)
class Watched:
    """One task. The file `marker` exists once its deadline has passed."""

    order: Order
    marker: Path
    until_ms: int
    look_at_ms: int = 0
    first: Mark | None = None
    """The task's oldest process; None until one was seen."""
    misses: int = 0
    """How many looks in a row have found no process, after one was seen."""
    nftables: Nftables | None = None
    fence: KernelFence | None = None
    start_fence: StartFence = Factory(lambda self: StartFence(self.marker), takes_self=True)
    obstacle: str = ""
    is_cut: bool = False
    is_signalled: bool = False
    is_late: bool = False
    """Whether it began after its deadline. The first kill may hit only the runtime's helpers."""
    may_start_again: bool = False
    """Whether the agent has announced a start since the last process that was seen has ended."""
    has_ended: bool = False
    """Whether the container is watched only because somebody might start it by hand."""
    withdrawn_ms: int | None = None
    """When the watchdog last withdrew the container's permit."""

    def may_be_started(self, now_ms: int) -> bool:
        """Return whether the container has its permit, or a start may have found it just now."""
        is_recent = (
            self.withdrawn_ms is not None and now_ms < self.withdrawn_ms + START_UNDER_WAY_MS
        )
        return is_recent or os.path.lexists(self.order.permit)

    def successor(self, now_ms: int) -> Watched | None:
        """Return what to watch now that the task has no process; None if it cannot get one."""
        again = Watched(
            order=self.order,
            marker=self.marker,
            until_ms=self.until_ms,
            withdrawn_ms=self.withdrawn_ms,
        )
        if self.may_start_again:
            return again
        if not self.may_be_started(now_ms):
            return None
        return evolve(again, order=evolve(self.order, is_starting=False), has_ended=True)

    def take(self, order: Order) -> None:
        """Note a later order. A task that must be cut is renewed only while that is possible."""
        if self.order.is_starting != order.is_starting:
            self.look_at_ms = 0
        self.order = order
        self.may_start_again = bool(order.is_starting and self.first and not self.first.is_alive)
        is_stuck = self.is_cut or (order.must_be_cut and self.obstacle and not order.is_starting)
        self.until_ms = min(self.until_ms, order.until_ms) if is_stuck else order.until_ms

    def needs_look(self, now_ms: int) -> bool:
        """Return whether `look` must be called with the task's processes."""
        if not self.is_cut and now_ms >= self.until_ms:
            return True
        is_placed = self.fence is not None or not self.order.can_be_cut
        is_quiet = is_placed and not self.is_cut
        if now_ms >= self.look_at_ms and is_quiet and self.first and self.first.is_alive:
            self.look_at_ms = now_ms + (ENDING_MS if self.order.is_starting else RUNNING_MS)
        return now_ms >= self.look_at_ms

    def halt_if_urgent(self, marks: list[Mark], now_ms: int) -> None:
        """Halt a task that has no grace period at its deadline. Its sockets stay for the resets."""
        if now_ms >= self.until_ms and not self.order.grace_ms:
            for mark in marks:
                with suppress(OSError):  # `_end` reports it
                    procfs.send(mark, signal.SIGSTOP)

    def look(self, marks: list[Mark], now_ms: int) -> bool:
        """Fence the task's processes, or end them. Return whether to go on watching it."""
        order, was_seen = self.order, self.first is not None
        if now_ms >= self.until_ms:  # at each look, since a paused agent may give the permit late
            self._withdraw_permit(now_ms)
        if self.has_ended and not marks:
            self.look_at_ms = now_ms + (RETRY_MS if now_ms < self.until_ms else ENDING_MS)
            return self.may_be_started(now_ms)
        is_expected, self.has_ended = order.is_starting or self.has_ended, False
        self.misses = self.misses + 1 if was_seen and not marks else 0
        if self.misses:  # one look can miss a process that forks and ends, as at each start
            self.look_at_ms = now_ms + STARTING_MS
            return self.misses < 3
        before, self.first = self.first, marks[0] if marks else None
        self.may_start_again = False
        # A container whose start is repeated gets another namespace.
        if order.can_be_cut and (self.fence is None or (self.first != before and not self.is_cut)):
            self._enter(marks, now_ms)
        is_awaited = order.is_starting and (not marks or (order.can_be_cut and not self.fence))
        pause_ms = STARTING_MS if is_awaited else ENDING_MS if self.is_cut else RETRY_MS
        self.look_at_ms = now_ms + pause_ms
        if now_ms < self.until_ms:
            return True
        if not self.is_cut and (marks or order.is_starting or order.must_be_cut):
            self._cut()
        if marks:
            self.is_late = self.is_late or (is_expected and not was_seen)
            self._end(marks, now_ms)
        return bool(marks) or (order.is_starting and now_ms < self.until_ms + LATE_START_MS)

    def _withdraw_permit(self, now_ms: int) -> None:
        try:
            os.unlink(self.order.permit)
        except FileNotFoundError:
            return
        except OSError as error:
            log.warning("task=%s can be started by hand: %s", self.marker.name, error)
            self.order = evolve(self.order, permit="")
        else:
            self.withdrawn_ms = now_ms

    def _enter(self, marks: list[Mark], now_ms: int) -> None:
        try:
            with ExitStack() as unused:
                nftables = unused.enter_context(closing(processes.nftables_of(marks)))
                self.fence = KernelFence(self.order.container[:12], nftables.run, boot_ms)
                unused.pop_all()
        except OSError as error:
            self.obstacle = str(error)
            return
        if self.nftables is not None:
            self.nftables.close()
        self.nftables = nftables
        if self.fence.has_lapsed:
            self.until_ms = min(self.until_ms, now_ms)
        self.renew()

    def renew(self) -> None:
        """Bring the kernel's deadline in line with the task's."""
        order = self.order
        if self.fence is None and not (order.is_starting and order.can_be_cut and order.addresses):
            return
        for _ in range(3):  # the second attempt also rebuilds rules that the task has deleted
            try:
                if self.fence is None:
                    self.start_fence.follow(order.addresses, self.until_ms)
                    return
                self.fence.follow(self.until_ms)
            except OSError as error:
                self.obstacle = str(error)
            else:
                self.obstacle = ""
                self.start_fence.remove()
                return

    def follow_hold(self) -> bool:
        """Hold or release the task's traffic, and return whether it was released just now."""
        order = self.order
        if self.fence is None or self.is_cut:
            return False
        try:
            return self.fence.hold(order.held_until_ms, order.companions)
        except OSError as error:
            log.warning("task=%s: cannot hold or release its traffic: %s", self.marker.name, error)
            return False

    def _cut(self) -> None:
        self.is_cut, self.look_at_ms = True, min(self.look_at_ms, self.until_ms + ENDING_MS)
        self.renew()
        log.warning("task=%s: its lease has run out", self.marker.name)
        try:
            self.marker.touch()
        except OSError as error:  # the agent also learns it from the next answer
            log.warning("cannot note that: %s", error)
        if self.fence is not None and self.first is not None:
            try:
                processes.reset_connections(self.first)
            except OSError as error:
                log.warning("cannot reset its connections: %s", error)

    def _end(self, marks: list[Mark], now_ms: int) -> None:
        order, over_ms = self.order, now_ms - self.until_ms
        is_open = order.must_be_cut and (self.fence is None or bool(self.obstacle))
        try:
            if self.is_late or is_open or over_ms >= order.grace_ms:
                for mark in marks:
                    procfs.send(mark, signal.SIGKILL)
            elif not self.is_signalled and over_ms >= min(AGENT_FIRST_MS, order.grace_ms // 2):
                self.is_signalled = True
                procfs.send(marks[0], order.stop_signal)  # signal 0 does nothing
        except OSError as error:
            self.obstacle = f"it cannot be signalled: {error}"

    def close(self) -> None:
        """Remove the task's rules, since others may share its namespace."""
        self.start_fence.remove()
        try:
            if self.fence is not None:
                self.fence.remove()
        except OSError as error:
            log.warning("task=%s keeps its rules: %s", self.marker.name, error)
        if self.nftables is not None:
            self.nftables.close()


class Watchdog:
    """All watched tasks. `markers` is the folder for those that were cut off."""

    def __init__(self, markers: Path) -> None:
        self._markers, self._finder = markers, processes.Finder()
        self.tasks: dict[str, Watched] = {}

    def step(self) -> int:
        """Do all that is due, and return the milliseconds until the next step."""
        now_ms = boot_ms()
        due = {key: task for key, task in self.tasks.items() if task.needs_look(now_ms)}
        containers = {task.order.container for task in due.values()} - {""}
        if any(task.misses for task in due.values()):
            self._finder = processes.Finder()  # it may have seen a process before it had its group
        found = self._finder.find(containers, now_ms) if containers else {}
        for task in due.values():  # first, since the resets of each task take time
            task.halt_if_urgent(found.get(task.order.container, []), now_ms)
        for key, task in due.items():
            marks = [Mark(*task.order.process)] if task.order.process else []
            marks = found.get(task.order.container) or [mark for mark in marks if mark.is_alive]
            if not task.look(marks, boot_ms()):
                self.tasks.pop(key).close()
                if (again := task.successor(boot_ms())) is not None:
                    self.tasks[key] = again
        times = [now_ms + RETRY_MS]
        for task in self.tasks.values():
            task.renew()
            is_past = task.is_cut or task.until_ms <= now_ms
            times += [task.look_at_ms] if is_past else [task.look_at_ms, task.until_ms]
        # Holds come last, and the push has a thread, so that no deadline waits for them.
        if released := {task.order.container for task in self.tasks.values() if task.follow_hold()}:
            threading.Thread(target=processes.push_connections, args=(released,)).start()
        return max(1, min(times) - boot_ms())

    def answer(self, request: dict[str, Any]) -> dict[str, Any]:
        """Carry out a request as `Fence.hold` describes it."""
        self.step()  # a renewal that comes after the deadline must not count
        for key in self.tasks.keys() - request["tasks"].keys():
            task = self.tasks[key]
            task.until_ms = min(task.until_ms, boot_ms() + task.order.lease_ms)
        for key, values in request["tasks"].items():
            order = Order(**{name: values[name] for name in values.keys() & _FIELDS})
            known = self.tasks.get(key)
            # The container differs once one of `pre_start` has ended.
            is_gone = known and (known.has_ended or known.order.container != order.container)
            if known is not None and is_gone and not known.is_cut:
                self.tasks.pop(key).close()
            if key in self.tasks:
                self.tasks[key].take(order)
                continue
            marker = self._markers / key
            is_over = marker.exists() or StartFence(marker).has_lapsed()
            until_ms = min(order.until_ms, boot_ms()) if is_over else order.until_ms
            self.tasks[key] = Watched(order=order, marker=marker, until_ms=until_ms)
        self.step()
        for key in request["released"]:
            self._release(key)
        tasks = self.tasks.items()
        return {
            "cut": [key for key, task in tasks if task.is_cut],
            "obstacles": {
                k: t.obstacle for k, t in tasks if t.obstacle and not t.order.is_starting
            },
        }

    def _release(self, key: str) -> None:
        task = self.tasks.get(key)
        if task is None or not (task.is_cut and task.first and task.first.is_alive):
            if task is not None:
                self.tasks.pop(key).close()
            StartFence(self._markers / key).remove()
            with suppress(OSError):  # most tasks have no marker
                (self._markers / key).unlink()

    def serve(self, listener: socket.socket) -> None:
        """Watch and answer until no task is left. A new connection replaces the one before."""
        connection: socket.socket | None = None
        received, needed_ms, wait_ms = b"", boot_ms(), RETRY_MS
        while boot_ms() < needed_ms + IDLE_MS:
            poll = select.poll()
            for sock in filter(None, (listener, connection)):
                poll.register(sock, select.POLLIN)
            ready = dict(poll.poll(wait_ms))
            try:
                if listener.fileno() in ready:
                    connection, received = listener.accept()[0], b""
                    connection.settimeout(0.1)
                elif ready and connection is not None:
                    received += (piece := connection.recv(1 << 20))
                    if piece.endswith(b"\n"):
                        answer = self.answer(json.loads(received))
                        connection.sendall(json.dumps(answer).encode() + b"\n")
                    if not piece or piece.endswith(b"\n"):
                        connection = None
            except (OSError, ValueError) as error:
                log.warning("a request has failed: %s", error)
                connection = None
            wait_ms = self.step()
            needed_ms = boot_ms() if self.tasks else needed_ms


_FIELDS = fields_dict(Order).keys()


def detach() -> None:
    """Go on in a new process and session. This process prints the new one's id, and ends."""
    if pid := os.fork():
        os.write(1, b"%d\n" % pid)
        os._exit(0)
    os.setsid()
    os.dup2(2, 1)  # the agent reads standard output until its end
    handler = stderr_handler(Path("/proc/self/fd/2").resolve())
    logging.basicConfig(format="%(asctime)s %(message)s", handlers=[handler])


def main() -> None:
    """Start a watchdog in a session of its own, print its process id, and end.

    The arguments are the folder for markers, and the descriptor of the listening socket.
    """
    detach()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # each container takes one
    Watchdog(Path(sys.argv[1])).serve(socket.socket(fileno=int(sys.argv[2])))


if __name__ == "__main__":
    main()
