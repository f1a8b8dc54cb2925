"""Measure the load of services from their tasks' usage, a command or Prometheus."""

import asyncio
import math
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.autoscale.decide.needs import (
    KEPT_SAMPLES,
    Sample,
    cpu_reading,
    memory_reading,
    serving_tasks,
)
from meshswarm.features.autoscale.leader.autoscaler import MetricSource
from meshswarm.features.autoscale.leader.entry_source import EntrySource
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.autoscale import (
    COMMAND_METHOD,
    MAX_ASKED_TASKS,
    NUMBER_S,
    USAGE_METHOD,
    USAGE_S,
    CommandAnswer,
    CommandRequest,
    Measures,
    Metric,
    Reading,
    Target,
    UsageAnswer,
    UsageRequest,
)
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View
lazy from meshswarm.features.autoscale.leader.prometheus import query

ANSWER_S = USAGE_S + 1.0
"""How long a node may take to answer."""

Part = tuple[NodeId, int]
"""One request to a node: its tasks from this position on."""

ASK_S = 5.0
"""The pause between two runs of a target's command or query."""


class _AmountSource(MetricSource):
    """Asks for one number for each service with a target of this metric."""

    def __init__(self, metric: Metric, timeout_s: float) -> None:
        self._metric = metric
        self._fan_out: FanOut[ServiceId] = FanOut(timeout_s)

    @abstractmethod
    async def _amount(self, view: View, service_id: ServiceId, target: Target) -> float:
        """Return the amount of the whole service. Raises `MeshswarmError` with the reason."""

    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        """Return the amount of each service, or why it is missing."""
        targets = {
            service.id: target
            for service in services
            if service.spec.autoscale and (target := service.spec.autoscale.target(self._metric))
        }
        amounts, failures = await self._fan_out.ask(
            targets, lambda key: self._amount(view, key, targets[key])
        )
        readings = {key: Reading(value=amount) for key, amount in amounts.items()}
        readings |= {key: Reading(missing=why) for key, why in failures.items()}
        return {
            key: Measures(readings={self._metric: reading}) for key, reading in readings.items()
        }

    async def wait(self) -> None:
        """Pause longer than other sources, since each question starts a program or a query."""
        await asyncio.sleep(ASK_S)


class CommandSource(_AmountSource):
    """The source of `command`.

    The command runs inside a task of the service, so it can do no more than the service can.
    """

    def __init__(self, reach: Reach) -> None:
        super().__init__(Metric.COMMAND, NUMBER_S + 1.0)
        self._reach = reach
        self._failures: dict[ServiceId, int] = {}

    async def _amount(self, view: View, service_id: ServiceId, target: Target) -> float:
        """Ask the same task each time, and the next task after a failure."""
        serving = serving_tasks(view, view.services[service_id])
        if not serving:
            raise Unavailable("no task serves, so none can run the command")
        turn = self._failures.get(service_id, 0)
        task = sorted(serving, key=lambda task: (-task.revision, task.slot))[turn % len(serving)]
        assert task.node_id is not None, "the task runs"
        self._failures[service_id] = turn + 1  # a timeout cancels the rest of this function
        request = codec.unstructure(CommandRequest(task=task.id, argv=target.command))
        try:
            link = await self._reach(task.node_id)
            reply = await link.call(COMMAND_METHOD, request, timeout_s=NUMBER_S + 1.0)
            amount = _printed(codec.structure(reply.body, CommandAnswer, lenient=True))
        except MeshswarmError as error:
            raise Unavailable(f"{task.service_name}.{task.slot}: {error.message}") from error
        self._failures[service_id] = turn
        return amount

    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        """Return the amounts, and forget the services that no longer have a command."""
        measured = await super().measure(view, services)
        self._failures = {key: count for key, count in self._failures.items() if key in measured}
        return measured


class PrometheusSource(_AmountSource):
    """The source of `prometheus`. The leader sends the query, so only admins may choose it."""

    def __init__(self) -> None:
        super().__init__(Metric.PROMETHEUS, NUMBER_S)

    async def _amount(self, view: View, service_id: ServiceId, target: Target) -> float:
        text = await query(target.url, target.query)
        return _amount_of(text, f"the query gave {text!r:.60}, which")


def _printed(answer: CommandAnswer) -> float:
    """Return the command's number. All clients see errors, so these quote none of its output."""
    if answer.code:
        raise Unavailable(f"the command exited with code {answer.code}; try it with `exec`")
    if not answer.last_line:
        raise Unavailable("the command printed nothing")
    return _amount_of(answer.last_line, "the last line of the command")


def _amount_of(text: str, subject: str) -> float:
    """Read a finite number that is not negative. Raises `Unavailable`."""
    try:
        amount = float(text)
    except ValueError:
        amount = math.nan
    if not 0 <= amount < math.inf:
        raise Unavailable(f"{subject} is not a number of 0 or more")
    return amount


def sources_of(
    manager: ManagerNode,
    endpoint: Endpoint,
    reach: Callable[[NodeId], Awaitable[NodeLink]],
) -> list[MetricSource]:
    """Return the manager's sources. `reach` gives the way to a node's agent."""
    return [
        UsageSource(reach),
        CommandSource(reach),
        PrometheusSource(),
        EntrySource(manager, endpoint, reach),
    ]


class UsageSource(MetricSource):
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


Reach = Callable[[NodeId], Awaitable[NodeLink]]

MAX_QUESTIONS = 32
"""How many questions of one source are under way at a time."""

ROUND_S = 8.0
"""How long all questions of one measurement may take."""

MAX_REASON = 400


class FanOut[K]:
    """Asks one question for each key. Keys that a round did not reach come first in the next."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._left_out: set[K] = set()

    async def ask[V](
        self, keys: Collection[K], question: Callable[[K], Awaitable[V]]
    ) -> tuple[dict[K, V], dict[K, str]]:
        """Return the answers, and for each other key the reason why it has none."""
        answers: dict[K, V] = {}
        failures: dict[K, str] = {}
        waiting = iter(sorted(keys, key=lambda key: key not in self._left_out))

        async def work() -> None:
            for key in waiting:
                try:
                    async with asyncio.timeout(self._timeout_s):
                        answers[key] = await question(key)
                except TimeoutError:
                    failures[key] = f"no answer within {self._timeout_s:g} s"
                except MeshswarmError as error:
                    failures[key] = error.message[:MAX_REASON]

        with suppress(TimeoutError):  # the keys that are left get their reason below
            async with asyncio.timeout(ROUND_S), asyncio.TaskGroup() as group:
                for _ in range(min(MAX_QUESTIONS, len(keys))):
                    group.create_task(work(), name="ask for measures")
        self._left_out = {key for key in keys if key not in answers and key not in failures}
        late = f"other measurements took all of {ROUND_S:g} s"
        return answers, failures | dict.fromkeys(self._left_out, late)
