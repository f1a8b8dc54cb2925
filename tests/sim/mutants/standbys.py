"""Mistakes with leases that let two copies of a volume answer or stop it, and with its problems."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import pytest
from attrs import evolve

from meshswarm.agent.fence.interface import Leased
from meshswarm.control.standby import takeovers
from meshswarm.features.standby.agent.keeper import GroupKeeper
from meshswarm.features.standby.agent.promises import Promises, Question
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.reports.problems import listing, services
from tools.sim.standby.hosts import SimFence


def switches_without_waiting(patch: pytest.MonkeyPatch) -> None:
    """The leader switches as soon as it has an offer, although it has renewed the lease later."""
    patch.setattr(takeovers, "patience_ms", lambda view, row, policy: 0)


def offers_while_bound(patch: pytest.MonkeyPatch) -> None:
    """A standby makes its offer while its last promise still renews the lease."""
    patch.setattr(Promises, "binding_ms", lambda promises, group_id: 0)


def goes_on_promising(patch: pytest.MonkeyPatch) -> None:
    """A standby still answers the primary during a takeover, and counts from its beginning."""
    right = Promises._promise

    def promise(me: Promises, primary: NodeId, question: Question, rows: list[VolumeGroup]) -> None:
        right(me, primary, question, rows)
        if epochs := {row.id: row.epoch for row in rows if row.is_lost}:
            me._send(primary, evolve(question, epochs=epochs, is_answer=True))

    patch.setattr(Promises, "_promise", promise)


def has_no_fence(patch: pytest.MonkeyPatch) -> None:
    """Only the agent ends a task whose lease has run out."""

    async def hold(
        fence: SimFence, tasks: Sequence[Leased], released: Collection[TaskId]
    ) -> Mapping[TaskId, str]:
        return {}

    patch.setattr(SimFence, "hold", hold)


def renews_while_seized(patch: pytest.MonkeyPatch) -> None:
    """An unhealthy primary reports its tasks as fenced, but the leader's word still renews their
    leases."""
    patch.setattr(GroupKeeper, "is_given_up", lambda keeper, group_id: False)


def never_promises(patch: pytest.MonkeyPatch) -> None:
    """Only the leader renews a lease, so tasks stop with the majority."""

    def send(*_: Any) -> None:
        return None

    patch.setattr(Promises, "_send", send)


def reports_no_standby_problem(patch: pytest.MonkeyPatch) -> None:
    """All is well, although no standby could take over."""
    patch.setattr(listing, "findings", lambda view, now_ms: ())


def reports_no_outage(patch: pytest.MonkeyPatch) -> None:
    """All is well, although a host is lost with its tasks."""
    patch.setattr(listing, "_with_causes", lambda view, found, now_ms: [])


def keeps_an_error(patch: pytest.MonkeyPatch) -> None:
    """A service is reported as down although it has recovered."""
    right = services.replica_of
    patch.setattr(services, "_is_plainly_well", lambda view, service: False)
    patch.setattr(services, "replica_of", lambda *given: evolve(right(*given), serves=False))
