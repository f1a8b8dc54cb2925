"""Run the probes of this node's tasks, one coroutine per probe, limited in number and time.

Only changes of a probe's health are reported. Single results stay on this node.
"""

import asyncio
import logging
import os
import ssl
from collections.abc import Callable, Mapping
from functools import partial

from attrs import define, frozen

from meshswarm.agent.part_restarts import in_words, keep_up
from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.probes.verdicts import listeners_of
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.runtimes.procfs import PROC
from meshswarm.agent.task_record import Held, Probed, TaskRecord
from meshswarm.errors import Unavailable
from meshswarm.ids import TaskId
from meshswarm.model.probe import CommandCheck, HttpCheck, Probe, ProbeKind, TcpCheck
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Health, Reason

log = logging.getLogger(__name__)

MAX_CONNECTIONS = 32
"""How many connections to tasks may be open at once; further checks wait and are late."""

MAX_COMMANDS = 4
"""How many commands may run beside tasks at once; further ones wait and are late."""

PORT_INTERVALS_S = (0.05, 1.0)
"""The least and the most time between two looks at the ports of a task that starts."""


@define(eq=False)
class _Probing:
    """A task that is being probed.

    Its coroutines hold this object instead of looking the task up, because the task may end during
    each of their pauses.
    """

    record: TaskRecord
    probed: Probed
    running: asyncio.Task[None] | None = None


class ProbeRunner:
    """Runs the probes. `say` is called when a probe's health changes; it must not block."""

    def __init__(
        self, runtimes: Mapping[RuntimeKind, Runtime], say: Callable[[TaskId, Probed], None]
    ) -> None:
        self._runtimes = runtimes
        self._say = say
        self.was_held: Callable[[TaskRecord, float], bool] = lambda record, within_s: False
        """Returns whether the node has held back a task's traffic within the last seconds."""
        self._probings: dict[TaskId, _Probing] = {}
        self._connections = asyncio.Semaphore(MAX_CONNECTIONS)
        self._commands = asyncio.Semaphore(MAX_COMMANDS)
        self._group: asyncio.TaskGroup | None = None

    def look(self, record: TaskRecord) -> None:
        """Start or stop probing a task whose record changed."""
        probing = self._probings.get(record.task_id)
        wanted = probes.to_probe(record)
        if not (wanted or (record.awaited_ports and record.is_wanted and record.runs)):
            if probing is not None:
                del self._probings[record.task_id]
                if probing.running is not None:
                    probing.running.cancel()
        elif probing is not None:
            probing.record = record
        else:
            probing = _Probing(record, record.probed or probes.begun(wanted, record))
            self._probings[record.task_id] = probing
            self._begin(probing)

    async def run(self) -> None:
        """Probe until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                for probing in list(self._probings.values()):
                    self._begin(probing)
                await asyncio.Event().wait()
        finally:
            self._group = None

    def _begin(self, probing: _Probing) -> None:
        if self._group is not None:
            name = f"probes {probing.record.task_id}"
            work = partial(self._probe_all, probing)
            probing.running = self._group.create_task(keep_up(name, work), name=name)

    async def _probe_all(self, probing: _Probing) -> None:
        """Run the startup probe until it succeeds, then the others. `look` cancels this."""
        wanted, task_id = probes.to_probe(probing.record), probing.record.task_id
        if not wanted:
            await self._await_ports(probing)
        elif self._probings.get(task_id) is probing:
            self._say(task_id, probing.probed)
        if wanted.startup is not None:
            await self._probe(probing, ProbeKind.STARTUP, wanted.startup)
        async with asyncio.TaskGroup() as group:
            for kind in (ProbeKind.READINESS, ProbeKind.LIVENESS):
                if (probe := wanted.of(kind)) is not None:
                    name = f"{kind.value} {task_id}"
                    group.create_task(self._probe(probing, kind, probe), name=name)

    async def _await_ports(self, probing: _Probing) -> None:
        """Report the readiness of a task without a check, until `look` cancels this.

        A task whose sockets were never visible is ready. If they vanish later, the task has ended.
        """
        (pause_s, longest_s), was_seen = PORT_INTERVALS_S, False
        while (held := probing.record.held) is not None:
            async with self._connections:
                found = await asyncio.to_thread(listeners_of, PROC / str(held.pid), held.runtime_id)
            if found is not None:
                said, was_seen = probes.listening(probing.record.awaited_ports, found), True
                probing.probed = Probed(readiness=said)
            if probing.probed != probing.record.probed and (found is not None or not was_seen):
                self._say(probing.record.task_id, probing.probed)
            await asyncio.sleep(pause_s := min(1.05 * pause_s, longest_s))

    async def _probe(self, probing: _Probing, kind: ProbeKind, probe: Probe) -> None:
        """Repeat the checks of one probe. A startup probe ends with its first success."""
        now_s = asyncio.get_running_loop().time
        state = probes.first(now_s(), probing.probed.of(kind).health)
        while kind is not ProbeKind.STARTUP or state.health is not Health.HEALTHY:
            await asyncio.sleep(max(0.0, probes.due_s(probe, state) - now_s()))
            began_s = now_s()
            found = await self._found(probing.record, kind, probe)
            is_excused = self.was_held(probing.record, now_s() - began_s)
            if found is None or (is_excused and not found.is_well):
                await asyncio.sleep(probe.interval_s)
                continue
            state = probes.after_check(
                probe, state, is_well=found.is_well, output=found.output, now_s=now_s()
            )
            self._note(probing, probes.noted(probing.probed, kind, state))

    def _note(self, probing: _Probing, probed: Probed) -> None:
        """Report a change, unless the task was given up during the check."""
        is_probed = self._probings.get(probing.record.task_id) is probing
        if is_probed and probing.probed != probed:
            probing.probed = probed
            self._say(probing.record.task_id, probed)

    async def _found(self, record: TaskRecord, kind: ProbeKind, probe: Probe) -> CheckResult | None:
        """Return the result of one check.

        An unexpected error of the agent never fails a liveness probe, which would kill the task.
        """
        try:
            return await self._check(record, probe)
        except Exception as error:
            log.exception("cannot check task=%s probe=%s", record.task_id, kind.value)
            return None if kind is ProbeKind.LIVENESS else CheckResult(False, in_words(error))

    def _reached(self, record: TaskRecord, held: Held) -> Held:
        """Return the task whose address leads to this one.

        That is the task itself, or the one whose network it shares.
        """
        return self._runtimes[held.runtime].board.look(record.network_owner) or held

    async def _check(self, record: TaskRecord, probe: Probe) -> CheckResult | None:
        """Carry out one check. Return None if it could not be made for a reason outside the
        task."""
        task_id, held = record.task_id, record.held
        if held is None:
            return None
        try:
            match probe.check:
                case CommandCheck(argv=argv):
                    async with self._commands:
                        runtime = self._runtimes[held.runtime]
                        done = await runtime.execute(task_id, argv, probe.timeout_s)
                    said = done.output if done.output.strip() else f"exit code {done.code}"
                    return CheckResult(done.code == 0, said)
                case HttpCheck() as check:
                    host, port = probes.address_of(self._reached(record, held), check.port)
                    async with self._connections:
                        return await get(check, host, port, probe.timeout_s)
                case TcpCheck(port=target):
                    host, port = probes.address_of(self._reached(record, held), target)
                    async with self._connections:
                        return await connect(host, port, probe.timeout_s)
        except Unavailable as error:
            return CheckResult(False, error.message)
        except RuntimeFailure as failure:
            if failure.reason is Reason.RUNTIME_UNAVAILABLE:
                return None
            return CheckResult(False, failure.message)


# --- single checks: an HTTP request or a connection, limited in time and bytes --------------------

MAX_LINE = 8 * 1024
"""How many bytes of a status line are read."""


@frozen
class CheckResult:
    """The result of a check, with the task's answer."""

    is_well: bool
    output: str


async def get(check: HttpCheck, host: str, port: int, timeout_s: float) -> CheckResult:
    """Send a GET request. The body is not read, and redirects are not followed."""
    try:
        async with asyncio.timeout(timeout_s):
            line = await _status_line(check, host, port)
    except TimeoutError:
        return CheckResult(False, f"no answer from {host}:{port} within {timeout_s:g} s")
    except (OSError, asyncio.LimitOverrunError, ValueError) as error:
        return CheckResult(False, f"{host}:{port}: {_words(error)}")
    version, _, rest = line.partition(b" ")
    code = rest[:3]
    if not version.startswith(b"HTTP/") or not code.isdigit():
        return CheckResult(False, f"{host}:{port} does not answer in HTTP: {line[:40]!r}")
    is_well = check.status_low <= int(code) <= check.status_high
    return CheckResult(is_well, f"{check.path} answers {rest.decode(errors='replace').strip()}")


async def connect(host: str, port: int, timeout_s: float) -> CheckResult:
    """Open a connection and close it."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        return CheckResult(False, f"{host}:{port} accepts no connection within {timeout_s:g} s")
    except OSError as error:
        return CheckResult(False, f"{host}:{port}: {_words(error)}")
    writer.transport.abort()
    return CheckResult(True, "")


async def _status_line(check: HttpCheck, host: str, port: int) -> bytes:
    context = _trusting() if check.is_https else None
    reader, writer = await asyncio.open_connection(host, port, ssl=context, limit=MAX_LINE)
    try:
        headers = {
            "host": f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
            "user-agent": "meshswarm-probe",
            "accept": "*/*",
            **{name.lower(): value for name, value in check.headers.items()},
            "connection": "close",
        }
        lines = [f"GET {check.path} HTTP/1.1", *(f"{k}: {v}" for k, v in headers.items()), "", ""]
        writer.write("\r\n".join(lines).encode())
        await writer.drain()
        return await reader.readline()
    finally:
        writer.transport.abort()


def _trusting() -> ssl.SSLContext:
    """Return a TLS context that accepts every certificate.

    The check asks only whether the task answers, at an address that no certificate names.
    """
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _words(error: Exception) -> str:
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)  # asyncio's own message hides the system's
    return str(error) or type(error).__name__
