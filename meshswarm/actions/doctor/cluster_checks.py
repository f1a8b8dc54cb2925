"""Draw the problems of a cluster as findings, and add what only its hosts can tell. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from meshswarm.actions.checks.network_warnings import port_warnings
from meshswarm.actions.doctor.engine_checks import is_too_old, too_old
from meshswarm.actions.doctor.finding import Finding, error, findings_of, ok, warning
from meshswarm.actions.doctor.gather_cluster import ClusterFacts, HostReading
from meshswarm.actions.doctor.host_checks import ROOM_BYTES, check_latency, means_itself, of_error
from meshswarm.actions.doctor.host_facts import HostTools
from meshswarm.answers import LOCKED, Answer, leader_of
from meshswarm.calls.attempts import denied
from meshswarm.errors import KeyRefused
from meshswarm.formats.wording import count, first_few, listed, size, utc_time
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.network import Network
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind, Service
from meshswarm.reports.explain.standby import copies_in_lines
from meshswarm.reports.overlay import ENCRYPTING, Overlay
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.managers import THIS_MACHINE, manager_clocks
from meshswarm.reports.problems.measures import ClockReading, Measures
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View, build_view

BUSY_MS = 200.0
"""An event loop that is usually later than this points to a busy processor."""

MAX_NAMES = 5
"""The number of hosts that a finding names. The others are counted."""

HOST = HostTools()
"""The tools that other hosts are assumed to have."""

MANUAL = "meshswarm help networks"

MOST_NAMED = 10


def check_cluster(facts: ClusterFacts) -> Iterator[Finding]:
    """Yield the findings about a cluster."""
    if all(isinstance(answer.error, KeyRefused) for answer in facts.answers):
        yield of_error("key", denied([f"{each.name} ({each.address})" for each in facts.answers]))
        return
    measures = Measures(answers=facts.answers, clocks=clocks_of(facts), start=facts.start)
    view = facts.view if facts.view.nodes else build_view(facts.view, nodes=facts.nodes or ())
    problems = problems_in(view, facts.now_ms, measures)
    found = list(findings_of(problems))
    yield from found
    yield from (one for one in _passes(facts) if all(x.check != one.check for x in found))
    yield from check_copies(facts, problems)
    yield from check_addresses(facts)
    yield from check_versions(facts)
    yield from check_manager_hosts(facts.answers)
    if facts.nodes is not None:
        yield from check_engines(facts.nodes, facts.hosts)
        yield from check_transport(facts.nodes, facts.networks)
        yield from check_published_ports(facts.services)
    yield from check_free_space(facts)
    if last := next((row for row in backups.newest_first(facts.view) if row.is_whole), None):
        at = utc_time(last.started_at_ms)
        yield ok("backup", f"the last complete backup is that of {at}")


def _passes(facts: ClusterFacts) -> Iterator[Finding]:
    """Yield what holds if a check has found no problem."""
    if (leader := leader_of(facts.answers)) is not None:
        managers = len(leader.voters)  # 0 if an older manager leads
        margin = f"; {(managers - 1) // 2} of {managers} managers may fail" if managers else ""
        yield ok("quorum", f"{leader.name} leads{margin}")
    yield ok("clock", f"the clocks of {count(len(clocks_of(facts)), 'host')} agree")
    if facts.nodes is not None:
        witnesses = [one.name for one in facts.nodes if one.is_witness]
        servers = count(len(facts.nodes) - len(witnesses), "node")
        besides = "".join(f"; {name} is a witness" for name in witnesses)
        yield ok("nodes", f"{servers} can take tasks{besides}")


def check_copies(facts: ClusterFacts, problems: Sequence[Problem]) -> Iterator[Finding]:
    """Name each copy with its lag."""
    view, troubled = facts.view, {x.subject for x in problems if x.is_trouble and not x.is_loss}
    for row in (row for row in sorted_sets(view) if row.names):
        copies = "; ".join(copies_in_lines(view, row, facts.copies))
        what = f"{row.title} is on {name_of(view, row.owner)}; standby: {copies}"
        if min(row.volumes) not in troubled:
            yield ok("standby", what)


def check_manager_hosts(answers: Sequence[Answer]) -> Iterator[Finding]:
    """Judge the disk, the load and the programs of each manager's host."""
    for status in (x.status for x in answers if x.status and x.status.raft_state != LOCKED):
        sync_ms, lag_ms = status.metrics.fsync_p50_ms, status.metrics.loop_lag_p99_ms
        if sync_ms is not None:
            yield check_latency(sync_ms, status.election_timeout_ms, status.name)
        if lag_ms is not None and lag_ms > BUSY_MS:
            what = f"{status.name} is up to {lag_ms:.0f} ms late: its processors are busy"
            yield warning("load", what, status.name, "meshswarm top")
        if missing := sorted(name for name, has in status.git_programs.items() if not has):
            what = f"{status.name} cannot follow git sources when it leads"
            yield warning("git", f"{what}; install {listed(missing)} there", status.name)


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


def check_engines(nodes: Sequence[Node], hosts: Mapping[str, HostReading]) -> Iterator[Finding]:
    """Judge the runtimes of the nodes that are up."""
    up, well = [x for x in nodes if x.state is NodeState.READY and not x.is_witness], True
    for node in up:
        answering = {runtime.value for runtime in node.description.runtimes}
        wanted = hosts[node.name].runtimes if node.name in hosts else ()
        if node.suffers(AilmentKind.ENGINE):
            well = False  # it is among the problems
        elif RuntimeKind.DOCKER.value in set(wanted) - answering:
            well = False
            what = f"the container engine of {node.name} does not answer"
            yield error("engine", what, node.name, "systemctl restart docker")
        elif is_too_old(node.description.engine_version):
            well = False
            yield too_old(node.description.engine_version, node.name, HOST)
    if up and well:
        yield ok("engine", f"the runtimes of {count(len(up), 'node')} answer")


def check_free_space(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the free space on the disks of the data directories and the engines."""
    low = {one.name for one in facts.nodes or () if one.description.low_disk}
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


def check_transport(nodes: Sequence[Node], networks: Sequence[Network]) -> Iterator[Finding]:
    """Judge whether an overlay without problems encrypts the traffic between its nodes."""
    overlay = Overlay(build_view(View(), nodes=nodes, networks=networks))
    if any(overlay.troubles(node) for node in nodes) or not overlay.wired:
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
