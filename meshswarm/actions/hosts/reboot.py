"""Reboot the hosts of a cluster, one at a time. A node empties its host during the shutdown."""

import random
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from meshswarm.actions.events import Tell, info
from meshswarm.actions.hosts.health import ClusterHealth
from meshswarm.actions.hosts.host import Ask, Host, Plan, refuse
from meshswarm.client import Client
from meshswarm.control.rollouts.turns import policy_of
from meshswarm.control.scheduling.filters import suits
from meshswarm.control.standby.candidates import possible_copies
from meshswarm.errors import Unavailable, WaitTimedOut
from meshswarm.formats.wording import listed, plain_line
from meshswarm.ids import NodeId
from meshswarm.model.member import Member
from meshswarm.model.node import Availability
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.volume_group import CopyState, VolumeGroup
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.explain.slots import is_down
from meshswarm.reports.why import why
from meshswarm.store.commands import UpdateNode
from meshswarm.store.lookups.backups import restores_under_way
from meshswarm.store.lookups.group_prospects import start_warnings
from meshswarm.store.lookups.volume_groups import sorted_groups, volume_group_of
from meshswarm.store.view import Table, View

LOOK_S, STEADY_S = 1.0, 5.0
"""The time between two looks, and how long all must be well before the next host goes."""

CLAIM, CLAIM_MS = "meshswarm.reboot", 60_000
"""The label of a node that is about to reboot, and how long it keeps other commands waiting. Its
value is the end of that time. By then, the node itself has said that it shuts down."""

_NEEDS_REBOOT = """
booted=$(sed -n 's/^btime //p' /proc/stat)
[ ! -e /run/reboot-required ] || echo yes
find /boot -maxdepth 1 -type f -name 'vmlinu*' -newerct "@$booted" 2>/dev/null || true
export LC_ALL=C
{ needs-restarting -r || dnf --disablerepo='*' needs-restarting -r; } 2>/dev/null |
grep 'Reboot is required' || true
"""
"""Prints something if Debian's marker exists, a kernel came after the boot, or dnf says so."""

_BLOCKER = """
systemd-inhibit --list --no-pager 2>/dev/null |
awk '$NF == "block" && /[ :]shutdown[ :]/ { print $1; exit }'
"""
"""Prints the first word of a program that blocks a shutdown, as apt does while it installs. systemd
lets root reboot all the same before version 257, and refuses since."""

_REBOOT = "systemd-run --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot"


async def whole_health(client: Client) -> ClusterHealth:
    """Return the cluster's health, with all tables."""
    return ClusterHealth(await client.read(), await client.statuses())


def plan_reboot(hosts: Sequence[Host], health: ClusterHealth, *, if_needed: bool) -> Plan:
    """Return the plan, with the leader last. Raises `Conflict` with all obstacles."""
    members = health.members
    strangers = (x for x in hosts if not x.facts.node or x.node.public_key not in members)
    refuse((host, "it has no node of this cluster") for host in strangers)
    due = [x for x in hosts if not if_needed or x.shell.run(_NEEDS_REBOOT, "look for updates")]
    refuse((host, reason) for host in due for reason in _obstacles(host, health.view))
    leader = health.leader.name if health.leader else ""
    ordered = sorted(hosts, key=lambda host: host.node.name == leader)
    warnings = [
        text for host in due for text in _outages(health.view, members[host.node.public_key])
    ]
    if due and health.leader and len(health.leader.voters) < 3:
        warnings.append("with fewer than three managers, nothing is repaired while one reboots")
    return Plan(
        steps={
            host.name: ["move its tasks away, and reboot"] if host in due else []
            for host in ordered
        },
        warnings=warnings,
    )


def _obstacles(host: Host, view: View) -> Iterator[str]:
    if (node := view.node_named(host.node.name)) and node.availability is Availability.PAUSE:
        cure = f"meshswarm node activate {node.name}"
        yield f"it is paused, so its tasks would not start again: drain it, or run `{cure}`"
    if not host.facts.unit:
        yield "its node is not the service meshswarm, so it would not start again"
    own = Path("/proc/sys/kernel/random/boot_id")
    is_same_kernel = own.exists() and own.read_text().strip() == host.facts.boot_id
    if is_same_kernel and socket.gethostname().startswith(host.facts.hostname):
        yield "this command runs on it: use another machine, or name only the other hosts"


def _outages(view: View, member: Member) -> Iterator[str]:
    """Yield a warning if services cannot leave the node."""
    live = (
        (task, volume_group_of(view, task)) for task in view.tasks_on(member.id) if task.is_live
    )
    tasks = [task for task, row in live if row is None or not row.standbys or row.is_unconverted]
    others = [
        x for x in view.servers() if x.id != member.id and x.availability is Availability.ACTIVE
    ]
    bound = {held.service for held in view.held_volumes.values() if held.node_id == member.id}
    stuck = {
        task.service_name
        for task in tasks
        if task.service_name in bound or not list(filter(suits(view.spec_of(task).task), others))
    }
    if stuck:
        names = listed(sorted(stuck))
        yield f"the tasks of {names} cannot leave {member.name}, and stop while it reboots"
    alone = (view.services.get(task.service_id) for task in tasks if task.service_name not in stuck)
    for service in (x for x in alone if x and x.spec.replicas == 1 and not x.spec.mode.is_global):
        if policy_of(view, service).order is UpdateOrder.STOP_FIRST:
            yield f"the only task of {service.spec.name} may stop before its successor starts"


def _due_copies(view: View, row: VolumeGroup) -> int:
    """Return how many copies must be in sync. A standby counts even while its pool is broken."""
    return max(possible_copies(view, row), min(row.policy.copies, len(row.standbys)))


def _unrest_of(view: View, row: VolumeGroup) -> str:
    """Return why the volume group needs all hosts now; "" if it does not."""
    if row.is_unconverted:  # it never gets a copy in sync
        is_busy = row.takeover or row.conversion
        return f"{row.title} is being converted or taken over" if is_busy else ""
    whole = sum(copy.state is CopyState.WHOLE and not copy.obstacle for copy in row.standbys)
    if row.takeover or whole < _due_copies(view, row):
        return f"{row.title} lacks a copy that is in sync"
    if warnings := start_warnings(view, row):
        return warnings[0]
    if len(row.standbys) > row.policy.copies:  # no group moves to a drained node's copy
        return f"a standby of {row.title} is being replaced"
    return ""


def unrest(health: ClusterHealth, before: View, rebooted: NodeId | None = None) -> Iterator[str]:
    """Yield why no host should go now. `rebooted` must have restarted since `before`."""
    view = health.view
    for member in sorted(
        health.members.values(), key=lambda member: (member.id != rebooted, member.name)
    ):
        node, is_new = view.nodes.get(member.id), member.id == rebooted
        trouble = health.trouble_of(member.id, before.nodes.get(member.id) if is_new else None)
        if trouble or (node and (node.why_unhealthy or node.is_shutting_down)):
            yield f"{member.name} does not work: {trouble or 'it is unhealthy, or shuts down'}"
    yield from filter(None, (_unrest_of(view, row) for row in sorted_groups(view) if row.names))
    if restores_under_way(view):
        yield "a restore or a drill is under way"
    for service in (service for service in view.sorted_services() if not service.spec.mode.is_job):
        now, rollout = why(view, service, view.clock_ms, ()), view.rollouts.get(service.id)
        has_served = service.id in before.services and not is_down(
            before, before.services[service.id]
        )
        is_short = now.healthy < now.desired and (has_served or now.healthy > 0)
        if is_short or (rollout and rollout.phase.is_active):
            yield f"not all replicas of {service.spec.name} are ready"


def reboot(hosts: Sequence[Host], ask: Ask, timeout_s: float, tell: Tell) -> None:
    """Reboot these hosts in order. Raises `WaitTimedOut` at the first that does not return."""
    health = _await_calm(ask, partial(unrest, before=View()), hosts, timeout_s, tell)
    for number, host in enumerate(hosts, start=1):
        node_id = health.members[host.node.public_key].id
        if reason := next(_blocks(host), ""):
            tell(info(f"waiting, since {reason}"))
            reasons = partial(_unrest_or_blocks, before=health.view, host=host)
            health = _await_calm(ask, reasons, hosts[number - 1 :], timeout_s, tell)
        while other := ask(partial(_claim, node_id=node_id)):
            tell(info(f"waiting, since another command has announced a reboot of {other}"))
            time.sleep(random.SystemRandom().uniform(0, STEADY_S))  # the other one may retreat too
            reasons = partial(unrest, before=health.view)
            health = _await_calm(ask, reasons, hosts[number - 1 :], timeout_s, tell)
        tell(info(f"{host.name}: reboot"))
        host.shell.run(_REBOOT, "reboot the host")
        reasons = partial(unrest, before=health.view, rebooted=node_id)
        health = _await_calm(ask, reasons, hosts[number:], timeout_s, tell)
        ask(partial(_label, node_id=node_id, until_ms=0))
        tell(info(f"{host.name}: {host.node.name} works again"))


def _blocks(host: Host) -> Iterator[str]:
    if program := host.shell.run(_BLOCKER, "look for programs that block a reboot").strip():
        yield f"{plain_line(program):.60} blocks the reboot of {host.name}; see `systemd-inhibit`"


def _unrest_or_blocks(health: ClusterHealth, before: View, host: Host) -> Iterator[str]:
    yield from unrest(health, before)
    yield from _blocks(host)


async def _claim(client: Client, node_id: NodeId) -> str:
    """Announce the node's reboot. Retreat if another node's is announced, and return its name."""
    await _label(client, node_id, now_ms() + CLAIM_MS)
    for node in (await client.read(Table.NODES)).nodes.values():
        if node.id == node_id or not (until := node.labels.get(CLAIM, "")).isdecimal():
            continue
        if 0 < int(until) - now_ms() < 2 * CLAIM_MS:
            await _label(client, node_id, 0)
            return node.name
        await _label(client, node.id, 0)  # its command was ended
    return ""


async def _label(client: Client, node_id: NodeId, until_ms: int) -> None:
    present = (await client.read(Table.NODES)).nodes[node_id].labels
    labels = {key: name for key, name in present.items() if key != CLAIM}
    labels |= {CLAIM: str(until_ms)} if until_ms else {}
    await client.propose(UpdateNode(node_id=node_id, labels=labels))


def _await_calm(
    ask: Ask,
    reasons: Callable[[ClusterHealth], Iterator[str]],
    left: Sequence[Host],
    timeout_s: float,
    tell: Tell,
) -> ClusterHealth:
    began_s = troubled_s = time.monotonic()
    told: set[str] = set()
    while True:
        try:
            reason = next(reasons(health := ask(whole_health)), "")
        except Unavailable as error:
            reason = error.message
        else:
            if not reason and time.monotonic() - troubled_s >= STEADY_S:
                return health
        if reason and (troubled_s := time.monotonic()) - began_s > timeout_s:
            again = f"; then go on: meshswarm cluster reboot {' '.join(x.name for x in left)}"
            raise WaitTimedOut(
                f"stopped after {timeout_s:g} s, since {reason}",
                hint=f"`meshswarm doctor` says more{again if left else ''}",
            )
        if reason and reason not in told and troubled_s - began_s > 6 * STEADY_S:
            told.add(reason)
            tell(info(f"waiting, since {reason}"))
        time.sleep(LOOK_S)
