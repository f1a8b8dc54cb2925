"""Judge the facts about a cluster. Pure."""

import math
from collections.abc import Iterator, Mapping, Sequence, Set
from statistics import median_low

from attrs import evolve

from meshswarm.actions.checks.network_warnings import port_warnings
from meshswarm.actions.checks.overlay_status import ENCRYPTING, Overlay
from meshswarm.actions.doctor.data_checks import check_backups, check_outages, check_services
from meshswarm.actions.doctor.engine_checks import is_too_old, too_old
from meshswarm.actions.doctor.finding import Finding, error, ok, warning
from meshswarm.actions.doctor.gather_cluster import ClockReading, ClusterFacts, HostReading
from meshswarm.actions.doctor.host_checks import (
    ROOM_BYTES,
    check_latency,
    clock_hint,
    means_itself,
    of_error,
)
from meshswarm.actions.doctor.host_facts import HostTools
from meshswarm.actions.hosts.health import LAG_MAX
from meshswarm.answers import LEADER, LOCKED, Answer, leader_of
from meshswarm.calls.attempts import denied
from meshswarm.control.clock import AHEAD_MS
from meshswarm.control.explain.outages import outages
from meshswarm.control.explain.sick_nodes import cure_for, sick_sentence
from meshswarm.control.explain.standby import copies_in_lines, findings
from meshswarm.control.standby.standbys import ANSWERING
from meshswarm.errors import KeyRefused
from meshswarm.formats.wording import count, first_few, listed, size, span
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.alert import AlertKind
from meshswarm.model.network import Network
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind, Service
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.reports import git
from meshswarm.reports.managers import differences, fenced_sentences, votes_of, without_leader
from meshswarm.store.handlers.restored import GONE
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View, build_view

THIS_MACHINE = "this machine"

CLOCK_MS = 1_000.0
"""The largest difference between two clocks that needs no attention."""

BUSY_MS = 200.0
"""An event loop that is usually later than this points to a busy processor."""

MAX_NAMES = 5
"""The number of hosts that a finding names. The others are counted."""

HOST = HostTools()
"""The tools that other hosts are assumed to have."""

MANUAL = "meshswarm help networks"

MOST_NAMED = 10

TIME_HINT = "wait 10 minutes; if the time is still wrong then, see `meshswarm help hosts`"


def check_cluster(facts: ClusterFacts) -> Iterator[Finding]:
    """Yield the findings about a cluster."""
    if all(isinstance(answer.error, KeyRefused) for answer in facts.answers):
        yield of_error("key", denied([f"{each.name} ({each.address})" for each in facts.answers]))
        return
    down = {one.service: one for one in outages(facts.view)}
    yield from check_outages(facts.view, down.values())
    yield from check_services(facts.view, down)
    silent = {one.name for one in facts.nodes or () if one.state not in ANSWERING}
    yield from check_quorum(facts.answers, facts.start, silent)
    for text in fenced_sentences(facts.answers):
        yield error("services", text, hint=facts.start.format(name="NODE"))
    yield from check_reach(facts.answers)
    yield from check_addresses(facts)
    yield from check_clocks(clocks_of(facts), facts.view.clock_ms - facts.now_ms)
    yield from check_versions(facts)
    yield from check_managers(facts.answers)
    if facts.nodes is not None:
        yield from check_nodes(facts.nodes, facts.start)
        yield from check_engines(facts.nodes, facts.hosts)
        yield from check_overlay(facts.nodes, facts.networks)
        yield from check_published_ports(facts.services)
    yield from check_data([task for task in facts.tasks if task.service_name not in down])
    yield from check_backups(facts.view, facts.now_ms)
    yield from check_standbys(facts)
    yield from check_git(facts)
    yield from check_room(facts)


def check_git(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the git sources, their stacks, and whether each manager could follow them."""
    for status in filter(None, (answer.status for answer in facts.answers)):
        if missing := sorted(name for name, has in status.git_programs.items() if not has):
            what = f"{status.name} cannot follow git sources when it leads"
            yield warning("git", f"{what}; install {listed(missing)} there", status.name)
    for _, one in git.troubles(facts.view, facts.now_ms):
        yield warning("git", one.text, hint=one.hint)


def check_standbys(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the volume sets and pools, and name each copy with its lag."""
    view = facts.view
    found = [one for one in findings(view, facts.now_ms) if one.is_trouble]
    for one in found:
        is_stopped = one.alert in (AlertKind.TAKEOVER_WAITS, AlertKind.VOLUME_BLOCKED)
        finding = (error if is_stopped else warning)("standby", one.statement, hint=one.command)
        yield evolve(finding, is_first=one.is_loss)
    troubled = {one.volume for one in found if not one.is_loss}
    for row in (row for row in sorted_sets(view) if row.names):
        copies = "; ".join(copies_in_lines(view, row, facts.copies))
        what = f"{row.title} is on {name_of(view, row.owner)}; standby: {copies}"
        yield (warning if min(row.volumes) in troubled else ok)("standby", what)
    for node in view.sorted_nodes():
        if low := node.description.low_volume_pool:
            yield warning("disk", f"on {node.name}, {low}", hint="meshswarm help sick-hosts")


def check_data(tasks: Sequence[Task]) -> Iterator[Finding]:
    """Yield an error for each task that waits because its volume or path is gone or in use."""
    for task in sorted(tasks, key=lambda one: (one.service_name, one.slot)):
        status = task.status
        is_preparing = task.is_live and status.state in (TaskState.PREPARING, TaskState.STARTING)
        if is_preparing and status.reason is Reason.MOUNT_FAILED:
            yield error(
                "data", f"{task.service_name}: {status.message}", hint="meshswarm help volumes"
            )


def check_quorum(
    answers: Sequence[Answer], start: str, silent: Set[str] = frozenset()
) -> Iterator[Finding]:
    """Judge whether a manager leads, which managers are missing, and how many may be lost.

    `start` is the command that starts a node, with `{name}` for its name. No manager hears the
    nodes in `silent`.
    """
    leader, votes = leader_of(answers), votes_of(answers)
    active = {peer.name for peer in leader.peers if peer.active} if leader is not None else set()
    for answer in answers:
        if answer.error is None:
            continue
        why = answer.error.message.removeprefix(f"no connection to {answer.name}: ")
        what = f"manager {answer.name} does not answer at {answer.address}: {why}"
        if answer.name in active - silent:
            port = answer.address.rpartition(":")[2]
            what += "; the other managers reach it"
            yield warning("ports", what, answer.name, f"ufw allow {port}/tcp")
        else:
            yield error("quorum", what, answer.name, start.format(name=answer.name))
    if leader is None:
        what, hint = without_leader(answers)
        yield error("quorum", what, hint=hint)
        return
    if not leader.voters:  # an older manager leads
        yield ok("quorum", f"{leader.name} leads")
        return
    # The leader clears `active` at each check of its quorum, so a manager's own word counts too.
    behind = {peer.name for peer in leader.peers if peer.lag > LAG_MAX} | silent
    active |= {x.name for x in answers if x.status and x.status.leader_id == leader.id} - behind
    managers, majority = len(leader.voters), len(leader.voters) // 2 + 1
    present = [
        name
        for id_, name in leader.voters.items()
        if (name in active or id_ == leader.id) and id_ not in votes.recovering
    ]
    spare = len(present) - majority
    if len(present) < managers:
        left = "no further one may fail" if spare <= 0 else f"{spare} more may fail"
        what = f"{len(present)} of {managers} managers take part in decisions: {left}"
        yield warning("quorum", what, hint="meshswarm cluster status")
    else:
        yield ok("quorum", f"{leader.name} leads; {spare} of {managers} managers may fail")
    if managers % 2 == 0:
        what = f"{managers} managers survive no more failures than {managers - 1} would"
        yield warning("managers", what, hint="meshswarm help hosts")


def check_reach(answers: Sequence[Answer]) -> Iterator[Finding]:
    """Judge whether the managers reach each other. Managers that answer nobody are left out."""
    hosts = {answer.name: answer.address for answer in answers if answer.status is not None}
    for name in hosts:
        status = next(answer.status for answer in answers if answer.name == name)
        for other, reason in status.unreached.items() if status is not None else ():
            if other not in hosts:
                continue
            source, port = hosts[name].rpartition(":")[0], hosts[other].rpartition(":")[2]
            what = f"{name} does not reach {other} at {hosts[other]}: {reason}"
            hint = f"ufw allow from {source.strip('[]')} to any port {port} proto tcp"
            yield error("ports", what, other, hint)


def check_addresses(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge whether a manager has an address that means another host on each node."""
    addresses = {answer.name: answer.address for answer in facts.answers}
    addresses |= {node.name: node.address for node in facts.nodes or () if node.address}
    local = [name for name, address in addresses.items() if means_itself(address)]
    names = {node.description.hostname for node in facts.nodes or ()}
    if len(local) == len(addresses) and len(names) <= 1:
        return  # all nodes are on one host
    for name in local:
        what = f"{name} has the address {addresses[name]}, which means another host on each node"
        hint = f"set an address for {name} under [[peers]] that all hosts reach, on every node"
        yield error("addresses", what, name, hint)


def clocks_of(facts: ClusterFacts) -> dict[str, ClockReading]:
    """Return the clock of each host. That of this machine is the reference."""
    read = {name: host.clock for name, host in facts.hosts.items() if host.clock is not None}
    return {**read, **manager_clocks(facts.answers)}


def manager_clocks(answers: Sequence[Answer]) -> dict[str, ClockReading]:
    """Return the clocks of this machine and of the managers that answered."""
    clocks = {THIS_MACHINE: ClockReading(ahead_ms=0.0, within_ms=0.0)}
    for answer in answers:
        if answer.status is not None and answer.status.clock_ms is not None:
            clocks[answer.name] = ClockReading.of(
                answer.status.clock_ms, answer.asked_ms, answer.answered_ms
            )
    return clocks


def check_clocks(
    clocks: Mapping[str, ClockReading], log_ahead_ms: float = -math.inf, limit_ms: float = CLOCK_MS
) -> Iterator[Finding]:
    """Judge whether the clocks agree within `limit_ms`, also with the log's last entry. Most clocks
    are taken to be right; of two, the earlier one."""
    usual_ms, usual = median_low((clock.ahead_ms, name) for name, clock in clocks.items())
    reference = "most clocks" if len(clocks) > 2 else f"the clock of {usual}"
    wrong = False
    for name, clock in clocks.items():
        off_ms = clock.ahead_ms - usual_ms
        if abs(off_ms) - clock.within_ms <= limit_ms:
            continue
        wrong, side = True, "ahead of" if off_ms > 0 else "behind"
        what = f"the clock of {name} is {span(abs(off_ms))} {side} {reference}"
        yield warning("clock", what, "" if name == THIS_MACHINE else name, clock_hint(HOST))
    if log_ahead_ms - usual_ms > AHEAD_MS + limit_ms:
        what = f"the cluster's time is {span(log_ahead_ms - usual_ms)} ahead of {reference}"
        hint = f"correct the clock first, then {TIME_HINT}" if wrong else TIME_HINT
        yield warning("clock", f"{what}, so jobs and backups run early", hint=hint)
    elif not wrong:
        yield ok("clock", f"the clocks of {count(len(clocks), 'host')} agree")


def check_versions(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge whether all hosts have the same release."""
    versions = {node.name: node.description.meshswarm_version for node in facts.nodes or ()}
    versions |= {
        answer.name: answer.status.version for answer in facts.answers if answer.status is not None
    }
    by_version: dict[str, list[str]] = {facts.client_version: [THIS_MACHINE]}
    for name, version in versions.items():
        if version:
            by_version.setdefault(version, []).append(name)
    if len(by_version) > 1:
        listed = "; ".join(
            f"{each}: {first_few(names, MAX_NAMES)}" for each, names in sorted(by_version.items())
        )
        yield warning(
            "versions", f"hosts have different releases ({listed})", hint="meshswarm help upgrade"
        )
    else:
        yield ok("versions", f"all hosts have release {facts.client_version}")


def check_managers(answers: Sequence[Answer]) -> Iterator[Finding]:
    """Judge the measurements that each manager made of itself."""
    for here, there, index in differences(answers):
        what = f"{here} found that the state of {there} differs, up to entry {index}"
        yield error("state", what, there, "meshswarm journal check /var/lib/meshswarm")
    votes = votes_of(answers)
    for status in [answer.status for answer in answers if answer.status is not None]:
        if status.raft_state == LOCKED:
            what = f"{status.name} is locked, and takes part in no decision"
            yield warning("managers", what, hint="meshswarm cluster unlock")
            continue
        if why := votes.why_not(status.id):
            yield warning(
                "managers", f"{status.name} {why}", status.name, "meshswarm cluster status"
            )
        if status.unfit_because:
            what = f"{status.name} cannot lead: {status.unfit_because}"
            yield warning("managers", what, status.name, "meshswarm cluster status -o wide")
        if status.brake and status.raft_state == LEADER:
            yield warning("nodes", status.brake, hint="meshswarm node ls")
        sync_ms, lag_ms = status.metrics.fsync_p50_ms, status.metrics.loop_lag_p99_ms
        if sync_ms is not None:
            yield check_latency(sync_ms, status.election_timeout_ms, status.name)
        if lag_ms is not None and lag_ms > BUSY_MS:
            what = f"{status.name} is up to {lag_ms:.0f} ms late: its processors are busy"
            yield warning("load", what, status.name, "meshswarm top")


def check_nodes(nodes: Sequence[Node], start: str) -> Iterator[Finding]:
    """Judge the states of the nodes. `start` is the command that starts one."""
    hints = {
        NodeState.DOWN: start,
        NodeState.SUSPECT: start,
        NodeState.UNSTABLE: "meshswarm events --filter name={name}",
    }
    troubled = [node for node in nodes if node.state in hints]
    for node in troubled:
        why = f": {node.message}" if node.message else ""
        hint = hints[node.state].format(name=node.name)
        if node.message == GONE:  # its key is unknown here, so it cannot return
            hint = f"meshswarm node rm {node.name}"
        yield warning("nodes", f"{node.name} is {node.state.value}{why}", node.name, hint)
    sick = [node for node in nodes if node.sickness and not node.restart_ms]
    for node in sick:
        yield error("nodes", sick_sentence(node), node.name, cure_for(node))
    if not (troubled or sick):
        yield ok("nodes", f"{count(len(nodes), 'node')} can take tasks")


def check_engines(nodes: Sequence[Node], hosts: Mapping[str, HostReading]) -> Iterator[Finding]:
    """Judge the runtimes of the nodes that are up."""
    up, well = [node for node in nodes if node.state is NodeState.READY], True
    for node in up:
        answering = {runtime.value for runtime in node.description.runtimes}
        wanted = hosts[node.name].runtimes if node.name in hosts else ()
        if node.suffers(AilmentKind.ENGINE):
            well = False  # `check_nodes` names it
        elif RuntimeKind.DOCKER.value in set(wanted) - answering:
            well = False
            what = f"the container engine of {node.name} does not answer"
            yield error("engine", what, node.name, "systemctl restart docker")
        elif is_too_old(node.description.engine_version):
            well = False
            yield too_old(node.description.engine_version, node.name, HOST)
    if up and well:
        yield ok("engine", f"the runtimes of {count(len(up), 'node')} answer")


def check_room(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the free space on the disks of the data directories and the engines."""
    low = {one.name: why for one in facts.nodes or () if (why := one.description.low_disk)}
    for name, why in low.items():
        what = f"{name} is low on disk space and gets no new images: {why}"
        yield warning("disk", what, name, f"meshswarm prune --node {name}")
    free = {name: host.free_bytes for name, host in facts.hosts.items()}
    free |= {
        answer.name: answer.status.metrics.free_bytes
        for answer in facts.answers
        if answer.status is not None and answer.status.raft_state != LOCKED
    }
    known = {name: room for name, room in free.items() if room is not None and name not in low}
    full = {name: room for name, room in known.items() if room < ROOM_BYTES}
    for name, room in full.items():
        what = f"only {size(room)} are free on {name}"
        yield warning("disk", what, name, "docker image prune")
    if known and not full and not low:
        least = size(min(known.values()))
        yield ok("disk", f"every node has at least {least} free")


def check_overlay(nodes: Sequence[Node], networks: Sequence[Network]) -> Iterator[Finding]:
    """Yield a warning for each node outside the overlay, and an error for each present problem.

    An overlay without these gets a warning if traffic between its nodes is plain text.
    """
    overlay = Overlay(build_view(View(), nodes=nodes, networks=networks))
    troubles = [(node, one) for node in nodes for one in overlay.troubles(node)]
    for node, trouble in troubles:
        finding = error if trouble in node.description.wire.problems else warning
        yield finding("overlay", f"{node.name}: {trouble}", node.name, MANUAL)
    if troubles or not overlay.wired:
        return
    plain = [node.name for node in overlay.wired if not node.description.wire.public_key]
    if plain and len(overlay.wired) > 1:
        what = f"the traffic of tasks to and from {listed(plain, most=MOST_NAMED)} is plain text"
        yield warning("overlay", f"{what}: {ENCRYPTING}", hint=MANUAL)
    else:
        joined = count(len(overlay.wired), "node")
        yield ok("overlay", f"the overlay has {joined}; its traffic is {overlay.transport.value}")


def check_published_ports(services: Sequence[Service]) -> Iterator[Finding]:
    """Yield a warning for each published port that does not lead to its service on every node."""
    view = build_view(View(), services=services)
    for said in port_warnings(view, (service.spec for service in view.sorted_services())):
        yield warning("ports", said, hint=MANUAL)
