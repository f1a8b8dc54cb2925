"""Find the problems of nodes and their hosts."""

from collections.abc import Iterator, Sequence

from meshswarm.control.nodes.mass_outage import MAX_NAMED, is_held
from meshswarm.formats.wording import first_few, listed
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.disk_use import DISK_LOW
from meshswarm.model.node import SICK, Availability, Node, NodeRole, NodeState
from meshswarm.model.oom_scores import REPORTED_S
from meshswarm.network.endpoints import network_problems
from meshswarm.reports.explain.standby_losses import switched
from meshswarm.reports.overlay import Overlay
from meshswarm.reports.problems.codes import NOTE, Code
from meshswarm.reports.problems.problem import Problem, Remedy, run
from meshswarm.reports.wording import is_restarting
from meshswarm.store.handlers.restored import GONE
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.view import View

_CURES = {
    AilmentKind.ENGINE: "systemctl restart docker",
    AilmentKind.DISK: "df -h; df -i",
    AilmentKind.OVERLAY: "meshswarm help networks",
    AilmentKind.LINK: "ip -s link",
    AilmentKind.POOL: "meshswarm help sick-hosts",
    AilmentKind.BROKEN_POOL: "dmesg | grep BTRFS; a reboot mounts the pool anew",
    AilmentKind.STOPPING: "systemctl start meshswarm",
}


def of_nodes(view: View, start: str) -> Iterator[Problem]:
    """Yield the problems of all nodes. `start` is the command that starts one."""
    nodes, overlay = view.sorted_nodes(), Overlay(view)
    if held := [one for one in nodes if is_held(one) and one.state is not NodeState.DOWN]:
        names = first_few([one.name for one in held], MAX_NAMED)
        said = f"mass outage: {len(held)} of {len(nodes)} nodes fell silent at once"
        why = f"the tasks of {names} are not replaced yet"
        since_ms = min(one.held_since_ms for one in held)
        yield Problem(Code.MASS_OUTAGE, "cluster", said, more=(why,), since_ms=since_ms)
    for node in nodes:
        yield from _of_state(view, node, start.format(name=node.name))
        yield from _of_health(node)
        if node.state is not NodeState.DOWN:
            yield from _of_host(node)
            if why := overlay.obstacle(node):
                said = f"node {node.name} is not in the overlay"
                yield _of(node, Code.OUTSIDE_OVERLAY, said, why)
    for name, text in network_problems(view):
        said, remedies = f"the network of {name} fails", run(Code.NETWORK_BROKEN.command, name)
        yield Problem(Code.NETWORK_BROKEN, name, said, text, remedies=remedies, node=name)


def _of(node: Node, code: Code, headline: str, reason: str = "", since_ms: int = 0) -> Problem:
    remedies = run(code.command.format(node.name), node.name)
    return Problem(
        code, node.name, headline, reason, since_ms=since_ms, remedies=remedies, node=node.name
    )


def _is_emptied(node: Node) -> bool:
    """Return whether the node may be switched off, since the cluster needs nothing of it."""
    return node.availability is Availability.DRAIN and node.role is NodeRole.WORKER


def _of_state(view: View, node: Node, start: str) -> Iterator[Problem]:
    name, why = node.name, tuple(filter(None, [node.message]))
    remedies: tuple[Remedy, ...] = (
        Remedy("wait", f"switch {name} on, and start its node", command=start, node=name),
    )
    if node.message == GONE:  # its key is unknown here, so it cannot return
        remedies = run(f"meshswarm node rm {name}", name)
    if node.state is NodeState.UNSTABLE:
        yield _of(node, Code.NODE_UNSTABLE, f"node {name} is unstable", node.message, node.since_ms)
    elif node.state is NodeState.DOWN or (node.state is NodeState.SUSPECT and is_held(node)):
        # Takeovers come after the first alert, so receivers get a second one.
        moved = tuple(_taken_over(view, node))
        yield Problem(
            Code.NODE_DOWN,
            name,
            f"node {name} is down{_margin(view, node)}",
            more=(*why, *moved),
            severity=NOTE if _is_emptied(node) else Code.NODE_DOWN.severity,
            since_ms=node.since_ms,
            remedies=remedies,
            is_due=not _is_emptied(node),
            occurrence=f"{len(moved)} taken over" if moved else "",
        )
    elif node.state is not NodeState.READY:
        state = "has not been heard yet" if node.state is NodeState.UNKNOWN else "is silent"
        if is_restarting(node):
            state = "has shut down" if node.is_shutting_down else "restarts"
        yield Problem(
            Code.NODE_SILENT,
            name,
            f"node {name} {state}",
            more=why,
            severity=NOTE if _is_emptied(node) else Code.NODE_SILENT.severity,
            since_ms=node.since_ms,
            remedies=remedies,
        )


def _margin(view: View, node: Node) -> str:
    """Return a clause if the node is a manager, and no further manager may fail."""
    managers: Sequence[Node] = [x for x in view.sorted_nodes() if x.role is NodeRole.MANAGER]
    left = [one.name for one in managers if one.state is not NodeState.DOWN]
    is_thin = node in managers and node.name not in left and len(left) == len(managers) // 2 + 1
    return f", so the majority needs {listed(left)}" if is_thin else ""


def _taken_over(view: View, node: Node) -> Iterator[str]:
    """Yield the takeovers from a lost node that have lost nothing. A loss is a problem itself."""
    for row in sorted_sets(view):
        for one in row.history:
            if one.source == node.id and one.at_ms >= node.since_ms and one.lost_ms == 0:
                yield switched(view, row, one)


def cure_for(node: Node) -> str:
    """Return the command that helps on the host of an unhealthy node."""
    return _CURES[node.ailments[0].kind]


def _of_health(node: Node) -> Iterator[Problem]:
    if node.sickness and not node.restart_ms:
        yield Problem(
            Code.NODE_UNHEALTHY,
            node.name,
            f"node {node.name} is unhealthy",
            node.sickness,
            more=() if node.is_sick_for_sets else ("no node is better off, so nothing moves",),
            since_ms=_last_ms(node, SICK),
            remedies=run(cure_for(node), node.name),
            node=node.name,
            is_due=not _is_emptied(node) and not node.suffers(AilmentKind.STOPPING),
            occurrence=SICK,
        )


def _of_host(node: Node) -> Iterator[Problem]:
    name, facts = node.name, node.description
    if facts.ran_out_of_memory:
        said = f"{name} ran out of memory within the last {REPORTED_S // 60} minutes"
        yield _of(node, Code.HOST_OUT_OF_MEMORY, said, "the kernel killed processes")
    if facts.low_disk:
        said = f"node {name} is low on disk space, and gets no new images"
        yield _of(node, Code.DISK_LOW, said, facts.low_disk, _last_ms(node, DISK_LOW))
    if facts.low_volume_pool:
        yield _of(node, Code.POOL_LOW, f"node {name} is low on space", facts.low_volume_pool)


def _last_ms(node: Node, event: str) -> int:
    return max((one.at_ms for one in node.events if one.event == event), default=0)
