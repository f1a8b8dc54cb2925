"""List the sources of measures that a manager has."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.features.autoscale.decide.supply import serving_tasks
from meshswarm.features.autoscale.decide.usage import (
    KEPT_SAMPLES,
    Sample,
    cpu_reading,
    memory_reading,
)
from meshswarm.features.autoscale.leader.amounts import CommandSource, PrometheusSource
from meshswarm.features.autoscale.leader.entry_source import EntrySource
from meshswarm.features.autoscale.leader.fan_out import FanOut, Reach
from meshswarm.features.autoscale.leader.source import Source
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.autoscale import Measures, Metric
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.model.task_load import (
    MAX_ASKED_TASKS,
    USAGE_METHOD,
    USAGE_S,
    UsageAnswer,
    UsageRequest,
)
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

ANSWER_S = USAGE_S + 1.0
"""How long a node may take to answer."""

Part = tuple[NodeId, int]
"""One request to a node: its tasks from this position on."""


def sources_of(
    manager: ManagerNode,
    endpoint: Endpoint,
    reach: Callable[[NodeId], Awaitable[NodeLink]],
) -> list[Source]:
    """Return the manager's sources. `reach` gives the way to a node's agent."""
    return [
        UsageSource(reach),
        CommandSource(reach),
        PrometheusSource(),
        EntrySource(manager, endpoint, reach),
    ]


class UsageSource(Source):
    """The source of `cpu` and `memory`."""

    def __init__(self, reach: Reach) -> None:
        self._reach = reach
        self._fan_out: FanOut[Part] = FanOut(ANSWER_S)
        self._samples: dict[ServiceId, Sequence[Sample]] = {}

    def forget(self) -> None:
        """Drop the earlier samples."""
        self._samples = {}

    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        """Return the percentages of the services that have a target for one of them."""
        serving: dict[ServiceId, list[Task]] = {}
        by_node: dict[NodeId, list[str]] = {}
        for service in filter(_metrics_of, services):
            serving[service.id] = serving_tasks(view, service)
            for task in serving[service.id]:
                if task.node_id is not None:
                    by_node.setdefault(task.node_id, []).append(task.id)
            await asyncio.sleep(0)
        used, failures = await self._ask(by_node)
        self._samples = {key: self._samples.get(key, ()) for key in serving}
        measured = {}
        for key, tasks in serving.items():
            sample = {str(task.id): used[task.id] for task in tasks if task.id in used}
            self._samples[key] = (*self._samples[key], sample)[-KEPT_SAMPLES:]
            silent = next((task.node_id for task in tasks if task.node_id in failures), None)
            why = f"{name_of(view, silent)}: {failures[silent]}" if silent else ""
            measured[key] = _measures(view, view.services[key], tasks, self._samples[key], why)
            await asyncio.sleep(0)
        return measured

    async def _ask(self, by_node: Mapping[NodeId, list[str]]) -> tuple[Sample, dict[NodeId, str]]:
        """Return the usage of all tasks that were measured, and why nodes did not answer."""

        async def ask(part: Part) -> Sample:
            node_id, start = part
            request = UsageRequest(tasks=tuple(by_node[node_id][start : start + MAX_ASKED_TASKS]))
            link = await self._reach(node_id)
            reply = await link.call(USAGE_METHOD, codec.unstructure(request), timeout_s=ANSWER_S)
            sample: Sample = codec.structure(reply.body, UsageAnswer, lenient=True).tasks
            # A node has no say about the tasks of other nodes.
            return {task_id: sample[task_id] for task_id in request.tasks if task_id in sample}

        parts = [
            (node_id, start)
            for node_id, tasks in by_node.items()
            for start in range(0, len(tasks), MAX_ASKED_TASKS)
        ]
        answers, failures = await self._fan_out.ask(parts, ask)
        used = {key: usage for answer in answers.values() for key, usage in answer.items()}
        return used, {node_id: why for (node_id, _), why in failures.items()}


def _metrics_of(service: Service) -> list[Metric]:
    targets = service.spec.autoscale.targets if service.spec.autoscale else ()
    return [target.metric for target in targets if target.metric.is_of_tasks]


def _measures(
    view: View, service: Service, tasks: Sequence[Task], samples: Sequence[Sample], why: str
) -> Measures:
    specs = {str(task.id): view.spec_of(task).task for task in tasks}
    return Measures(
        readings={
            metric: cpu_reading(specs, samples, why)
            if metric is Metric.CPU
            else memory_reading(specs, samples[-1], why)
            for metric in _metrics_of(service)
        }
    )
