"""Turn two measurements of the nodes into the next point of each curve."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from meshswarm.answers import NodeStats
from meshswarm.entry.traffic import Counts
from meshswarm.ids import NodeId
from meshswarm.model.task import Task
from meshswarm.model.vitals import Point
from meshswarm.reports.tasks import busy_cores, task_cores
from meshswarm.store.view import View


class Measurement(NamedTuple):
    """The answers of the nodes at one time."""

    at_ms: int
    nodes: Mapping[NodeId, NodeStats]


def points_of(
    view: View, before: Measurement, now: Measurement, answers: Mapping[str, Counts]
) -> Iterator[tuple[str, Point]]:
    """Yield a point for `node/NAME` and `service/NAME`. `answers` are by the ids of both."""
    span_s = max(1.0, (now.at_ms - before.at_ms) / 1_000)
    released = {
        key for key, rollout in view.rollouts.items() if rollout.started_at_ms > before.at_ms
    }
    switched = {
        subject
        for row in view.volume_sets.values()
        for switch in row.history
        if switch.at_ms > before.at_ms
        for subject in (switch.source, switch.target, *map(view.service_ids.get, row.services))
    }

    def point(key: str, cores: float | None, memory: float | None, tasks: Sequence[Task]) -> Point:
        counts = answers.get(key, Counts())
        return Point(
            at_ms=now.at_ms,
            cores=None if cores is None else max(0.0, cores),
            memory_bytes=memory,
            requests=counts.requests / span_s,
            errors=counts.errors / span_s,
            has_release=any(task.is_live and task.service_id in released for task in tasks),
            has_takeover=key in switched,
        )

    uses: dict[str, tuple[float | None, int]] = {}
    for node in view.sorted_nodes():
        first, last = before.nodes.get(node.id), now.nodes.get(node.id)
        if first and last:
            cores, tasks = busy_cores(first, last), view.tasks_on(node.id)
            yield f"node/{node.name}", point(node.id, cores, last.memory_used_bytes, tasks)
        elif node.id in switched:
            yield f"node/{node.name}", point(node.id, None, None, ())
        for task in view.tasks_on(node.id):
            if last and task.id in last.tasks:
                uses[task.id] = _cores(task, first, last, span_s), last.tasks[task.id].memory_bytes
    for service in (service for service in view.sorted_services() if not service.spec.mode.is_job):
        tasks = view.tasks_of(service.id)
        own = [uses[task.id] for task in tasks if task.id in uses]
        running = sum(task.is_live and task.is_healthy for task in tasks)
        cores = _total([use[0] for use in own if use[0] is not None], max(running, len(own)))
        memory = _total([use[1] for use in own], running)
        yield f"service/{service.spec.name}", point(service.id, cores, memory, tasks)


def _cores(task: Task, first: NodeStats | None, last: NodeStats, span_s: float) -> float | None:
    """Return how many processors a task has used on average in the span; None if unknown."""
    cores, started_ms = task_cores(first, last, task.id), task.status.started_at_ms
    if cores is not None or last.clock_ms is None:
        return cores
    is_new = started_ms is None or last.clock_ms - started_ms <= 1_000 * span_s
    return last.tasks[task.id].cpu_ns / 1e9 / span_s if is_new else None


def _total(known: Sequence[float], tasks: int) -> float | None:
    """Return the sum for this many tasks, or None if unknown. Unmeasured ones count as average."""
    if not known:
        return None if tasks else 0.0
    return sum(known) * max(1.0, tasks / len(known))
