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
    released = {key for key, one in view.rollouts.items() if one.started_at_ms > before.at_ms}
    switched = {
        subject
        for row in view.volume_sets.values()
        for one in row.history
        if one.at_ms > before.at_ms
        for subject in (one.source, one.target, *map(view.service_ids.get, row.services))
    }

    def point(key: str, cores: float, memory: int, tasks: Sequence[Task]) -> Point:
        counts = answers.get(key, Counts())
        return Point(
            at_ms=now.at_ms,
            cores=max(0.0, cores),
            memory_bytes=memory,
            requests=counts.requests / span_s,
            errors=counts.errors / span_s,
            has_release=any(one.is_live and one.service_id in released for one in tasks),
            has_takeover=key in switched,
        )

    uses: dict[str, tuple[float, int]] = {}
    for node in view.sorted_nodes():
        first, last = before.nodes.get(node.id), now.nodes.get(node.id)
        if first and last:
            cores, tasks = busy_cores(first, last) or 0.0, view.tasks_on(node.id)
            yield f"node/{node.name}", point(node.id, cores, last.memory_used_bytes, tasks)
        elif node.id in switched:
            yield f"node/{node.name}", point(node.id, 0.0, 0, ())
        for key, used in last.tasks.items() if last else ():
            uses[key] = task_cores(first, last, key) or 0.0, used.memory_bytes
    for service in (one for one in view.sorted_services() if not one.spec.mode.is_job):
        tasks = view.tasks_of(service.id)
        own = [uses[task.id] for task in tasks if task.id in uses]
        cores, memory = sum(use[0] for use in own), sum(use[1] for use in own)
        running = sum(task.is_live and task.is_healthy for task in tasks)
        scale = max(1.0, running / max(1, len(own)))  # tasks without a measurement count as average
        yield (
            f"service/{service.spec.name}",
            point(service.id, scale * cores, round(scale * memory), tasks),
        )
