"""Draw the problems of a cluster as findings, and add what only its hosts can tell. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from meshswarm.actions.doctor.finding import Finding, error, findings_of, ok, warning
from meshswarm.actions.doctor.gather_cluster import ClusterFacts, HostReading
from meshswarm.actions.doctor.host_checks import ENOUGH_FREE_BYTES, of_error
from meshswarm.answers import LOCKED, leader_of
from meshswarm.calls.attempts import denied
from meshswarm.errors import KeyRefused
from meshswarm.formats.wording import count, size, utc_time
from meshswarm.model.node import Node, NodeState
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.service import RuntimeKind
from meshswarm.reports.explain.group_words import copies_in_lines
from meshswarm.reports.overlay import Overlay
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.managers import THIS_MACHINE, manager_clocks
from meshswarm.reports.problems.problem import ClockReading, Measures, Problem
from meshswarm.reports.problems.setup import releases_of
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View, build_view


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
    yield from (
        finding for finding in _passes(facts, view) if all(x.check != finding.check for x in found)
    )
    yield from check_copies(facts, problems)
    yield from check_client(facts, view)
    yield from check_engines(facts.nodes or (), facts.hosts)
    yield from check_free_space(facts)
    if last := next((row for row in backups.newest_first(facts.view) if row.is_whole), None):
        at = utc_time(last.started_at_ms)
        yield ok("backup", f"the last complete backup is that of {at}")


def _passes(facts: ClusterFacts, view: View) -> Iterator[Finding]:
    """Yield what holds if a check has found no problem."""
    if (leader := leader_of(facts.answers)) is not None:
        managers = len(leader.voters)
        margin = f"; {(managers - 1) // 2} of {managers} managers may fail"
        yield ok("quorum", f"{leader.name} leads{margin}")
    yield ok("clock", f"the clocks of {count(len(clocks_of(facts)), 'host')} agree")
    if facts.nodes is not None:
        witnesses = [node.name for node in facts.nodes if node.is_witness]
        servers = count(len(facts.nodes) - len(witnesses), "node")
        besides = "".join(f"; {name} is a witness" for name in witnesses)
        yield ok("nodes", f"{servers} can take tasks{besides}")
    for answer in facts.answers:
        if answer.status and (sync_ms := answer.status.metrics.fsync_p50_ms) is not None:
            yield ok("latency", f"a small synced write takes {sync_ms:.3g} ms", answer.name)
    if (overlay := Overlay(view)).wired:
        joined = count(len(overlay.wired), "node")
        yield ok("overlay", f"the overlay has {joined}; its traffic is {overlay.transport.value}")


def check_copies(facts: ClusterFacts, problems: Sequence[Problem]) -> Iterator[Finding]:
    """Name each copy with its state."""
    view, troubled = facts.view, {x.subject for x in problems if x.is_trouble and not x.is_loss}
    for row in (row for row in sorted_groups(view) if row.names):
        copies = "; ".join(copies_in_lines(view, row, facts.copies))
        what = f"{row.title} is on {name_of(view, row.primary)}; standby: {copies}"
        if row.main_volume not in troubled:
            yield ok("standby", what)


def clocks_of(facts: ClusterFacts) -> dict[str, ClockReading]:
    """Return the clock of each host. That of this machine is the reference."""
    read = {name: host.clock for name, host in facts.hosts.items() if host.clock is not None}
    return {**read, **manager_clocks(facts.answers)}


def check_client(facts: ClusterFacts, view: View) -> Iterator[Finding]:
    """Judge whether this machine has the release of the nodes, if those have only one."""
    releases = list(releases_of(view, facts.answers))
    if releases in ([], [facts.client_version]):
        yield ok("versions", f"all hosts have release {facts.client_version}")
    elif len(releases) == 1:
        what = f"{THIS_MACHINE} has release {facts.client_version}, and the nodes {releases[0]}"
        yield warning("versions", what, hint="meshswarm help upgrade")


def check_engines(nodes: Sequence[Node], hosts: Mapping[str, HostReading]) -> Iterator[Finding]:
    """Judge whether the nodes that are up have the runtimes that their settings ask for."""
    up = [node for node in nodes if node.state is NodeState.READY and not node.is_witness]
    well = [node for node in up if not node.suffers(ConditionKind.ENGINE)]  # others have a problem
    for node in tuple(well):
        answering = {runtime.value for runtime in node.description.runtimes}
        wanted = hosts[node.name].runtimes if node.name in hosts else ()
        if RuntimeKind.DOCKER.value in set(wanted) - answering:
            well.remove(node)
            what = f"the container engine of {node.name} does not answer"
            yield error("engine", what, node.name, "systemctl restart docker")
    if up and well == up:
        yield ok("engine", f"the runtimes of {count(len(up), 'node')} answer")


def check_free_space(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the free space on the disks of the data directories and the engines."""
    low = {node.name for node in facts.nodes or () if node.description.low_disk}
    free = {name: host.free_bytes for name, host in facts.hosts.items()}
    free |= {
        answer.name: answer.status.metrics.free_bytes
        for answer in facts.answers
        if answer.status is not None and answer.status.raft_state != LOCKED
    }
    known = {
        name: free_bytes
        for name, free_bytes in free.items()
        if free_bytes is not None and name not in low
    }
    full = {
        name: free_bytes for name, free_bytes in known.items() if free_bytes < ENOUGH_FREE_BYTES
    }
    for name, free_bytes in full.items():
        what = f"only {size(free_bytes)} are free on {name}"
        yield warning("disk", what, name, "docker image prune")
    if known and not full and not low:
        least = size(min(known.values()))
        yield ok("disk", f"every node has at least {least} free")
