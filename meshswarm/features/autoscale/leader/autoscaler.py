"""Measure the autoscaled services and take their steps, while this manager leads.

Measures stay in memory. A step is one command, which the store refuses if the service has changed
since the decision. Without autoscaled services, this part sleeps.
"""

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from meshswarm.cluster.clients.rpc_handlers import USERS
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.autoscale.decide.needs import History, supply_of
from meshswarm.features.autoscale.decide.rule import STATUS, ScalingDecision, Status, decide
from meshswarm.formats import codec
from meshswarm.ids import ServiceId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Reply, Request, in_parts
from meshswarm.model.autoscale import Measures
from meshswarm.model.service import Service
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.topics.pools import StepReplicas
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.autoscale")

LEADS_S = 0.5
"""How often a manager checks whether it leads, while any service is autoscaled."""

GATHER_S = 1.0
"""The least time between two searches for autoscaled services, while there are none."""


class Autoscaler:
    """A part of each manager."""

    def __init__(
        self, manager: ManagerNode, endpoint: Endpoint, sources: Sequence[MetricSource]
    ) -> None:
        self._driver, self._proposals = manager.driver, manager.proposals
        self._sources = sources
        self._news = asyncio.Event()
        self._measured: dict[MetricSource, tuple[float, Mapping[ServiceId, Measures]]] = {}
        self._histories: dict[ServiceId, History] = {}
        self._listed: tuple[object, list[Service]] = (None, [])
        self.verdicts: dict[ServiceId, ScalingDecision] = {}
        """The result of the last look at each service; empty unless this manager leads."""
        endpoint.on_call(STATUS, self._tell_status, roles=USERS)

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.SERVICES})) as watch:
            while True:
                watch.take()
                if not self._services(self._driver.feed.view):
                    await watch.wait()
                    await asyncio.sleep(GATHER_S)
                elif self._driver.core.leads:
                    await self._lead()
                else:
                    await asyncio.sleep(LEADS_S)

    async def _tell_status(self, request: Request) -> Reply:
        """Answer with the leader's verdicts. A request is passed on only once."""
        ids: list[ServiceId] = codec.structure(request.body, list[ServiceId])
        if request.peer.role is PeerRole.CLIENT:
            if (reply := await self._proposals.ask_leader(STATUS, ids)) is not None:
                return reply
        elif not self._driver.core.leads:
            raise Unavailable("this manager no longer leads")
        known = (key for key in dict.fromkeys(ids) if key in self.verdicts)
        statuses = [Status(service_id=key, verdict=self.verdicts[key]) for key in known]
        return Reply(None, in_parts(codec.encode(statuses)))

    def _services(self, view: View) -> list[Service]:
        if self._listed[0] is not view.services:
            scaled = [
                service for service in view.services.values() if service.spec.autoscale is not None
            ]
            self._listed = (view.services, sorted(scaled, key=lambda service: service.spec.name))
        return self._listed[1]

    async def _lead(self) -> None:
        """Look at the services after each measurement, as long as there is a reason to."""
        try:
            async with asyncio.TaskGroup() as group:
                polls = [group.create_task(self._poll(s), name="measures") for s in self._sources]
                while self._driver.core.leads and self._services(self._driver.feed.view):
                    self._news.clear()
                    await self._look()
                    await wait_at_most(LOOK_S, self._news.wait())
                for poll in polls:
                    poll.cancel()
        finally:
            self._measured, self._histories, self.verdicts = {}, {}, {}
            for source in self._sources:
                source.forget()

    async def _poll(self, source: MetricSource) -> None:
        while True:
            view = self._driver.feed.view
            try:
                async with asyncio.timeout(FRESH_S):
                    measured = await source.measure(view, self._services(view))
            except Exception:  # a manager is worth more than its measures
                log.exception("cannot measure source=%s", type(source).__name__)
                self._measured.pop(source, None)
                await asyncio.sleep(FRESH_S)
                continue
            self._measured[source] = (time.monotonic(), measured)
            if measured:
                self._news.set()
            await source.wait()

    def measures_of(self, service_id: ServiceId) -> Measures:
        """Return what all sources have lately said about the service."""
        measures, oldest = Measures(), time.monotonic() - FRESH_S
        for at, measured in self._measured.values():
            if at >= oldest and service_id in measured:
                measures |= measured[service_id]
        return measures

    async def _look(self) -> None:
        """Decide for each service, and propose all steps together."""
        ids = [service.id for service in self._services(self._driver.feed.view)]
        self._histories = {key: self._histories.get(key) or History() for key in ids}
        self.verdicts = {key: self.verdicts[key] for key in ids if key in self.verdicts}
        async with asyncio.TaskGroup() as steps:
            for service_id in ids:
                try:
                    command = self._decide(service_id)
                except Exception:  # one service must not end the manager
                    log.exception("cannot decide service=%s", service_id)
                    continue
                if command is not None:
                    steps.create_task(self._propose(command), name="autoscale step")
                await asyncio.sleep(0)

    def _decide(self, service_id: ServiceId) -> StepReplicas | None:
        view = self._driver.feed.view
        service = view.services.get(service_id)
        if service is None or service.spec.autoscale is None:
            return None
        history, now_ms = self._histories[service_id], self._proposals.log_time_ms()
        if max(history.seen_ms or 0, history.busy_ms or 0) > now_ms:  # the time was set back
            history = History()
        verdict, self._histories[service_id] = decide(
            service.spec.autoscale,
            scaling_of(view, service),
            supply_of(view, service),
            self.measures_of(service_id),
            history,
            now_ms,
        )
        self.verdicts[service_id] = verdict
        if verdict.step is None or not self._driver.core.leads:
            return None
        return StepReplicas(
            service_id=service_id, service_version=service.version, step=verdict.step
        )

    async def _propose(self, command: StepReplicas) -> None:
        try:
            await self._proposals.propose(command)
        except MeshswarmError as error:  # the next look decides anew
            log.info("no step service=%s: %s", command.service_id, error.message)


LOOK_S = 2.0
"""The time between two measurements of an autoscaled service."""

FRESH_S = 15.0
"""How long a measure counts. A source that takes longer for its next answer has failed."""


class MetricSource(ABC):
    """Measures some metrics. Each source runs in a task of its own, and only on the leader."""

    @abstractmethod
    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        """Return what this source knows of these autoscaled services.

        Services without a target for this source are left out. A measure that fails is a `Reading`
        with `missing`, not an error.
        """

    async def wait(self) -> None:
        """Return when the next measurement is due. A source with urgent news returns early."""
        await asyncio.sleep(LOOK_S)

    def forget(self) -> None:  # noqa: B027 -- most sources keep nothing
        """Drop all that was kept: this manager no longer leads, or nothing is autoscaled."""
