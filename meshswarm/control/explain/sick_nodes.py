"""Say what ails nodes, what the cluster does about it, and what helps."""

from collections.abc import Iterator

from meshswarm.formats.wording import age, listed
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.oom_scores import REPORTED_S
from meshswarm.model.service import Service
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View

_HINTS = {
    AilmentKind.ENGINE: "systemctl restart docker",
    AilmentKind.DISK: "df -h; df -i",
    AilmentKind.OVERLAY: "meshswarm help networks",
    AilmentKind.LINK: "ip -s link",
    AilmentKind.POOL: "meshswarm help sick-hosts",
    AilmentKind.BROKEN_POOL: "dmesg | grep BTRFS; a reboot mounts the pool anew",
    AilmentKind.STOPPING: "systemctl start meshswarm",
}


def sick_nodes(view: View) -> list[Node]:
    """Return the nodes that run and have an ailment, by name."""
    return [node for node in view.sorted_nodes() if node.sickness and not node.restart_ms]


def sick_sentence(node: Node) -> str:
    """Return what ails the node."""
    said = f"{node.name} is sick: {node.sickness}"
    return said if node.is_sick_for_sets else f"{said}; no node is better off, so nothing moves"


def memory_sentence(node: Node) -> str:
    """Return that the node's host has recently run out of memory, and what helps; else ""."""
    if not node.description.ran_out_of_memory or node.state is NodeState.DOWN:
        return ""
    return (
        f"{node.name} ran out of memory within the last {REPORTED_S // 60} minutes, and the kernel "
        "killed processes; `meshswarm top` shows the tasks that use most"
    )


def cure_for(node: Node) -> str:
    """Return the command that helps on a sick node's host."""
    return _HINTS[node.ailments[0].kind]


def tell_sick_nodes(view: View, service: Service) -> list[str]:
    """Return a sentence for each sick node on which the service has or had a task."""
    sick = sick_nodes(view)
    used = {task.node_id for task in view.tasks_of(service.id)} if sick else set()
    return [sick_sentence(node) for node in sick if node.id in used or None in used]


def why_node(view: View, node: Node, now_ms: int) -> Iterator[str]:
    """Yield sentences about the node's state, its tasks, and the data that waits for it."""
    said = f": {node.message}" if node.message else ""
    if node.sickness:
        yield f"{sick_sentence(node)}; on its host, try: {cure_for(node)}"
    if not node.sickness or node.state is not NodeState.READY:
        yield f"{node.name} has been {node.state.value} for {age(node.since_ms, now_ms)}{said}"
    if memory := memory_sentence(node):
        yield memory
    if node.availability is not Availability.ACTIVE:
        yield f"it takes no new tasks until `meshswarm node activate {node.name}`"
    live = sorted({task.service_name for task in view.tasks_on(node.id) if task.is_live})
    yield f"it has tasks of {listed(live, most=10)}" if live else "it has no tasks"
    held = sorted({name for row in view.held_volumes.values() for name in names_on(row, node.id)})
    if held:
        yield f"it has the data in {listed(held, most=10)}"
