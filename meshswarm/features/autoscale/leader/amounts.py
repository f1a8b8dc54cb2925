"""Measure amounts of work that the cluster cannot see itself: by a command, or by a query."""

import asyncio
import math
from abc import abstractmethod
from collections.abc import Mapping, Sequence

from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.autoscale.decide.supply import serving_tasks
from meshswarm.features.autoscale.leader.fan_out import FanOut, Reach
from meshswarm.features.autoscale.leader.source import Source
from meshswarm.formats import codec
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Measures, Metric, Reading, Target
from meshswarm.model.service import Service
from meshswarm.model.task_load import COMMAND_METHOD, NUMBER_S, CommandAnswer, CommandRequest
from meshswarm.store.view import View

ASK_S = 5.0
"""The pause between two runs of a target's command or query."""


class _AmountSource(Source):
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
        return {key: Measures(readings={self._metric: one}) for key, one in readings.items()}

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
        task = sorted(serving, key=lambda one: (-one.revision, one.slot))[turn % len(serving)]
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
        from meshswarm.features.autoscale.leader.prometheus import (
            query,  # most managers never need h11
        )

        return _amount_of(await query(target.url, target.query), "the query gave")


def _printed(answer: CommandAnswer) -> float:
    if answer.code:
        said = f": {answer.last_line}" if answer.last_line else ""
        raise Unavailable(f"the command exited with code {answer.code}{said}")
    if not answer.last_line:
        raise Unavailable("the command printed nothing")
    return _amount_of(answer.last_line, "the command printed")


def _amount_of(text: str, subject: str) -> float:
    """Read a finite number that is not negative. Raises `Unavailable`."""
    try:
        amount = float(text)
    except ValueError:
        amount = math.nan
    if not 0 <= amount < math.inf:
        raise Unavailable(f"{subject} {text!r:.60}, which is not a number of 0 or more")
    return amount
