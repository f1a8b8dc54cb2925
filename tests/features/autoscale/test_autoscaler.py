"""Real managers take the steps of autoscaling, whichever of them leads."""

import asyncio
from collections.abc import Mapping, Sequence

from attrs import evolve

from meshswarm.cli.autoscale.status import verdicts_of
from meshswarm.client import connected
from meshswarm.features.autoscale.leader import autoscaler
from meshswarm.features.autoscale.leader.autoscaler import MetricSource
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Reading, Target
from meshswarm.model.service import Service
from meshswarm.store.commands import PutService
from meshswarm.store.view import View
from tests.support.managers import OPS, OPS_PEER, Manager, idle_service, managers, until

SETTING = Autoscale(min=0, max=4, targets=(Target(metric=Metric.CONNECTIONS, value=10),))
WEB = PutService(spec=evolve(idle_service("web").spec, autoscale=SETTING))


class Connections(MetricSource):
    """Reports the same number for each service."""

    def __init__(self, number: int) -> None:
        self.number, self.asked = number, 0

    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        self.asked += 1
        measures = Measures(readings={Metric.CONNECTIONS: Reading(value=self.number)})
        return {service.id: measures for service in services}

    async def wait(self) -> None:
        await asyncio.sleep(0.01)


def steps_on(manager: Manager) -> list[tuple[int, int, int]]:
    assert manager.manager_node is not None
    rows = manager.manager_node.driver.feed.view.scalings.values()
    return [(step.number, step.before, step.after) for row in rows for step in row.steps]


async def test_a_change_of_leader_neither_forgets_nor_repeats_a_step(tmp_path, monkeypatch):
    monkeypatch.setattr(autoscaler, "GATHER_S", 0.01)
    monkeypatch.setattr(autoscaler, "LEADS_S", 0.01)
    load = Connections(20)
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster, asyncio.TaskGroup() as group:
        await cluster.leads()
        await until(lambda: all(member.manager_node for member in cluster.members))
        parts, running = {}, {}
        for member in cluster.members:
            assert member.manager_node
            assert member.endpoint
            parts[member] = autoscaler.Autoscaler(member.manager_node, member.endpoint, [load])
            running[member] = group.create_task(parts[member].run())
        await cluster.members[0].read()
        assert load.asked == 0, "a cluster without autoscaling measures nothing"

        await cluster.members[0].propose(WEB)
        await until(lambda: all(steps_on(member) for member in cluster.members))
        first = await cluster.leads()
        running[first].cancel()
        await first.stop()
        second = await cluster.leads(not_=first)
        asked = load.asked
        await until(lambda: load.asked > asked + 10 and bool(parts[second].verdicts))
        assert steps_on(second) == [(1, 0, 2)]

        # The window that the first leader began still holds, and any manager tells so.
        load.number = 1
        await until(lambda: any(v.wanted == 1 for p in parts.values() for v in p.verdicts.values()))
        view = await second.read()
        row = view.scalings[view.service_ids["web"]]
        assert row.raised_at_ms == row.steps[0].at_ms
        for member in set(cluster.members) - {first}:
            async with connected(OPS, name="ops", managers=[member.peer]) as client:
                verdicts = await verdicts_of(client, [row.service_id])
            assert all("(scale_down_after)" in verdict.waits for verdict in verdicts.values())
            assert verdicts or cluster.leader is not second

        load.number = 40
        await until(lambda: len(steps_on(second)) > 1)
        assert steps_on(second) == [(1, 0, 2), (2, 2, 4)]
        for part in running.values():
            part.cancel()
