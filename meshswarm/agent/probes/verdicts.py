"""Decide when the next check is due, what its result means, and whether a task is healthy.

Compose's `healthcheck` is a probe too. Its first check comes one interval after the start, as
engines define it. Until the first success, failures within the start period do not count, and the
start interval replaces the interval there.

The functions are pure, except for those that read a container's listening ports from /proc.
"""

import struct
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice, takewhile
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.task_record import Held, Probed, Said, TaskRecord
from meshswarm.errors import Unavailable
from meshswarm.model.probe import CommandCheck, Probe, ProbeKind, Probes
from meshswarm.model.service import HealthCheck, TaskSpec
from meshswarm.model.task import Health, TaskState

MAX_OUTPUT = 200
"""How many characters of a failed check's output are kept."""

ANY_ADDRESS = ("0.0.0.0", "::", "")
LOOPBACK = "127.0.0.1"
RESOLVER = "127.0.0.11"
"""The address at which the engine's DNS server listens in each container."""


# --- one probe ----------------------------------------------------------------------------------


@frozen(kw_only=True)
class Checked:
    """The results of the checks of one probe. Times are seconds of a monotonic clock."""

    started_s: float
    latest_s: float | None = None
    """When the latest check ended; None before the first."""
    health: Health = Health.STARTING
    failures: int = 0
    """How many checks in a row have failed, not counting those within the start period."""
    successes: int = 0
    """How many checks in a row have succeeded."""
    message: str = ""
    """The output of the latest failed check; empty after a success."""


def check_of(spec: TaskSpec) -> HealthCheck | None:
    """Return the health check of a task with this spec; None if it has none."""
    check = spec.healthcheck
    if check is None or spec.healthcheck_disabled or check.test[:1] in ((), ("NONE",)):
        return None
    return check


def probe_of(check: HealthCheck) -> Probe:
    """Return a health check as a probe."""
    kind, *arguments = check.test
    argv = tuple(arguments) if kind == "CMD" else check.test
    if kind == "CMD-SHELL":
        argv = ("/bin/sh", "-c", *arguments)
    start_interval_s = min(check.start_interval_s, check.interval_s)
    return Probe(
        check=CommandCheck(argv=argv),
        interval_s=check.interval_s,
        timeout_s=check.timeout_s,
        failure_threshold=check.retries,
        initial_delay_s=start_interval_s if check.start_period_s else check.interval_s,
        start_period_s=check.start_period_s,
        start_interval_s=start_interval_s,
    )


def first(started_s: float, health: Health = Health.STARTING) -> Checked:
    """Return the state of a task that started at this time, or was found running with this
    health."""
    return Checked(started_s=started_s, health=health)


def due_s(probe: Probe, checked: Checked) -> float:
    """Return when the next check is due."""
    if checked.latest_s is None:
        return checked.started_s + probe.initial_delay_s
    if _is_forgiven(probe, checked, checked.latest_s):
        return checked.latest_s + min(probe.start_interval_s, probe.interval_s)
    return checked.latest_s + probe.interval_s


def after_check(
    probe: Probe, checked: Checked, *, is_well: bool, output: str, now_s: float
) -> Checked:
    """Return the state after a check."""
    if is_well:
        successes = min(checked.successes + 1, probe.success_threshold)
        health = Health.HEALTHY if successes >= probe.success_threshold else checked.health
        return evolve(
            checked, latest_s=now_s, health=health, failures=0, successes=successes, message=""
        )
    failures = checked.failures + (not _is_forgiven(probe, checked, now_s))
    return evolve(
        checked,
        latest_s=now_s,
        health=Health.UNHEALTHY if failures >= probe.failure_threshold else checked.health,
        failures=min(failures, probe.failure_threshold),
        successes=0,
        message=" ".join(output.split())[:MAX_OUTPUT],
    )


def _is_forgiven(probe: Probe, checked: Checked, at_s: float) -> bool:
    """Return whether a failure at this time does not count."""
    return checked.health is Health.STARTING and at_s < checked.started_s + probe.start_period_s


# --- all probes of a task -----------------------------------------------------------------------


def to_probe(record: TaskRecord) -> Probes:
    """Return the task's probes that should run now; none unless the task runs and should keep
    running."""
    if record.assignment is None or not record.is_wanted or not record.runs:
        return Probes()
    return record.assignment.spec.probes


def begun(probes: Probes, record: TaskRecord) -> Probed:
    """Return the reports of a task's probes before their first checks.

    A task that was found running keeps the result that an earlier process of the agent has
    reported.
    """
    said = record.status.health if record.status.state is TaskState.RUNNING else Health.STARTING
    is_up = said in (Health.HEALTHY, Health.NOT_READY)
    up = Said(health=Health.HEALTHY if is_up else Health.STARTING)
    ready = up
    if said is Health.NOT_READY:
        ready = Said(health=Health.UNHEALTHY, message=record.status.message)
    return Probed(
        startup=up if probes.startup else Said(),
        readiness=ready if probes.readiness else Said(),
        liveness=up if probes.liveness else Said(),
    )


def noted(probed: Probed, kind: ProbeKind, checked: Checked) -> Probed:
    """Return the reports of the task's probes after a check.

    They only change if a probe's health does.
    """
    if probed.of(kind).health is checked.health:
        return probed
    message = ""
    if checked.health is Health.UNHEALTHY:
        message = f"its {kind.value} probe failed: {checked.message or 'no output'}"
    return probed.changed(kind, Said(health=checked.health, message=message))


def well_after_s(spec: TaskSpec) -> float:
    """Return how long after its start a task is healthy if every check succeeds at once."""
    found = [probe_of(check)] if (check := check_of(spec)) is not None else []
    own_s = [_well_s(probe) for probe in found]
    after_s = 0.0 if spec.probes.startup is None else _well_s(spec.probes.startup)
    later = (spec.probes.readiness, spec.probes.liveness)
    return max([after_s + (_well_s(probe) if probe else 0.0) for probe in later] + own_s)


def _well_s(probe: Probe) -> float:
    return probe.initial_delay_s + probe.interval_s * (probe.success_threshold - 1)


def listening(ports: Sequence[int], listeners: Collection[Listener]) -> Said:
    """Return the readiness of a task without a check, whose routes lead to these ports.

    It is NOT_READY while none of the ports is open, and STARTING while only some are.
    """
    opened = {port for address, port in listeners if not address.is_loopback}
    closed = [port for port in ports if port not in opened]
    if not closed:
        return Said()
    own = sorted(str(at) for at, port in listeners if port == closed[0] and str(at) != RESOLVER)
    message = f"it does not listen on port {closed[0]} of its route"
    if own:
        message = f"it listens on port {closed[0]} only at {own[0]}, but its route needs 0.0.0.0"
    elif opened:
        message += f", only on {', '.join(map(str, sorted(opened)[:8]))}"
    elif local := sorted(f"{at}:{port}" for at, port in listeners if str(at) != RESOLVER):
        message += f", only on {local[0]}"
    if opened.isdisjoint(ports):
        return Said(health=Health.NOT_READY, message=message)
    return Said(health=Health.STARTING, message=message, closed_ports=tuple(closed))


# --- addresses -----------------------------------------------------------------------------------


def address_of(held: Held, port: int) -> tuple[str, int]:
    """Return where this host reaches a TCP port of the task: as published, or else at its own
    address.

    :raises Unavailable: if there is no way.
    """
    for published in held.published:
        where, _, target = published.partition("->")
        if target == f"{port}/tcp":
            address, _, number = where.rpartition(":")
            address = address.strip("[]")
            return (LOOPBACK if address in ANY_ADDRESS else address, int(number))
    if not held.address:
        raise Unavailable(f"its container has no address, and its port {port} is not published")
    return held.address, port


# --- the TCP ports on which a container listens ---------------------------------------------------
# A connection would not tell: the engine's proxy accepts it for a published port, and the host
# cannot reach the containers of a rootless engine.

Listener = tuple[IPv4Address | IPv6Address, int]

LISTENING = "0A"
"""The state of a listening socket in /proc/net/tcp."""


def listeners_of(process: Path, container: str) -> list[Listener] | None:
    """Return the listening sockets in the network namespace of a process, given its folder in
    /proc. Return None if the process has ended, or if the container runs on another host."""
    try:
        if container not in (process / "cgroup").read_text():
            return None
        found = _listeners_in(process / "net/tcp")
    except OSError:
        return None
    with suppress(OSError):  # the kernel may have no IPv6
        found += _listeners_in(process / "net/tcp6")
    return found


def _listeners_in(table: Path) -> list[Listener]:
    with table.open() as file:  # the kernel lists the listening sockets first
        rows = takewhile(lambda row: row[3] == LISTENING, map(str.split, islice(file, 1, None)))
        return [_listener(row[1]) for row in rows]


def _listener(text: str) -> Listener:
    digits, _, port = text.partition(":")
    words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
    address = ip_address(b"".join(struct.pack("=I", word) for word in words))
    return getattr(address, "ipv4_mapped", None) or address, int(port, 16)
