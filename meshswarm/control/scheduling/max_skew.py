"""Enforce `max_skew`: the limit for how many more tasks one label value may have than another.

With the label `zone` and a limit of 1, no zone gets a second task before each has one. A value
counts if a node with it is ready and suits the service's tasks, even if the node is full. If all
nodes of a zone are silent, the zone does not count, and its tasks go to the other zones as evenly
as possible.
"""

from collections import Counter
from collections.abc import Collection

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import Refusal, suits, value_of
from meshswarm.ids import TaskId
from meshswarm.model.node import Node
from meshswarm.model.service import TaskSpec


class Skew:
    """The number of a service's tasks for each value of its first spread label, and the limit."""

    def __init__(self, label: str, most: int, tasks: Counter[str], name: str) -> None:
        self.most = most
        self.tasks = tasks
        self._label, self._name = label, name
        self._value_of = value_of(label)

    def note(self, node: Node) -> None:
        """Count one more task on this node."""
        self.tasks[self._value_of(node)] += 1

    def against(self, node: Node) -> Refusal | None:
        """Return why the node may not have another task now.

        Return None if it may, or if its label value does not count.
        """
        value = self._value_of(node)
        if value not in self.tasks:
            return None
        lowest = min(self.tasks.values())
        if self.tasks[value] + 1 - lowest <= self.most:
            return None
        emptiest = min(other for other, count in self.tasks.items() if count == lowest)
        here = f"in {self._label}={value}, which has {self.tasks[value]} of {self._name}'s tasks"
        there = f"where {self._label}={emptiest} has {lowest}"
        return Refusal(one="is", many="are", rest=f"{here} {there}: max_skew is {self.most}")


def skew_of(
    state: PassState, spec: TaskSpec, name: str, without: Collection[TaskId] = ()
) -> Skew | None:
    """Return how the service's tasks are spread now, except for those in `without`; None without a
    limit."""
    placement = spec.placement
    if not placement.max_skew or not placement.spread_over:
        return None
    label = placement.spread_over[0]
    value, suited, view = value_of(label), suits(spec), state.view
    nodes = [node for node in state.candidates(spec) if suited is None or suited(node)]
    tasks = Counter(dict.fromkeys((value(node) for node in nodes if not node.is_witness), 0))
    for node in view.nodes.values():
        if (here := value(node)) in tasks:
            tasks[here] += state.load_of(node.id).live_of(name)
    for task_id in without:
        task = view.tasks[task_id]
        if task.is_live and task.node_id is not None and task.node_id in view.nodes:
            here = value(view.nodes[task.node_id])
            if here in tasks:
                tasks[here] -= 1
    return Skew(label, placement.max_skew, tasks, name)
