"""Mistakes that let two copies of a volume answer, that lose its writes, or that misreport it."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import pytest
from attrs import evolve
from meshswarm.features.standby.agent.primaries import Primaries

from meshswarm.agent.fence.interface import Leased
from meshswarm.control.standby import takeovers
from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.keeper import GroupKeeper
from meshswarm.features.standby.agent.promises import Promises, Question
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.standby import Copying, Offer, VolumeGroup, order_of
from meshswarm.reports.problems import listing, services
from meshswarm.store.handlers.standby import takeovers as handlers
from meshswarm.store.topics.standby import ReportLastWrite
from meshswarm.store.view import View
from tools.sim.standby import ledger
from tools.sim.standby.hosts import SimFence
from tools.sim.standby.storage import SimPool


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


def moves_before_the_last_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A planned takeover ends with a snapshot from before the tasks have stopped."""
    right = Primaries._last_snapshot

    async def last_snapshot(primary: Primaries, row: VolumeGroup) -> tuple[int, str]:
        have = (await primary._pool.contents(row.id)).snapshots
        number, name = await right(primary, row)
        return number, name and decide.newest_copy(row, have - {name})

    patch.setattr(Primaries, "_last_snapshot", last_snapshot)


def prefers_the_older_copy(patch: pytest.MonkeyPatch) -> None:
    """The leader takes the oldest of the offers."""

    def best_offer(view: View, row: VolumeGroup) -> tuple[NodeId, Offer] | None:
        offers = [
            (standby.node_id, standby.offer)
            for standby in row.standbys
            if standby.offer is not None
        ]
        return min(offers, key=lambda offer: order_of(offer[1].snapshot), default=None)

    patch.setattr(takeovers, "best_offer", best_offer)


def understates_the_loss(patch: pytest.MonkeyPatch) -> None:
    """The loss is counted only until the primary's last sign of life, although its lease ran on."""
    patch.setattr(takeovers, "_unheard_ms", lambda *_: 0)


def believes_the_disk(patch: pytest.MonkeyPatch) -> None:
    """A former primary lowers the loss to the writes that it finds on its disk after a power
    cut."""
    right_report, right_record = GroupKeeper._last_write, handlers._on_record

    def on_record(view: View, before: VolumeGroup, after: VolumeGroup) -> VolumeGroup:
        last = evolve(after.last_switch, is_final=False)
        return right_record(view, before, evolve(after, last_switch=last))

    async def last_write(keeper: GroupKeeper, row: VolumeGroup) -> ReportLastWrite | None:
        if (report := await right_report(keeper, row)) is None:
            return None
        retained_data, host = (
            keeper._parts[Copying.UNCONVERTED].pool._storage.retained_data,
            keeper._agent.host,
        )
        (live,) = (
            retained
            for retained in retained_data
            if (retained.group_id, retained.epoch) == (row.id, report.epoch)
        )
        last_ms = max((writes[-1] for writes in live.data.values() if writes), default=0)
        ago_ms = round(1_000 * asyncio.get_running_loop().time()) - last_ms
        return evolve(report, written_ms=host.wall_ms() - ago_ms)

    patch.setattr(GroupKeeper, "_last_write", last_write)
    patch.setattr(handlers, "_on_record", on_record)
    patch.setattr(ledger, "lost_ms_of", lambda switch: switch.lost_ms)


def renews_while_seized(patch: pytest.MonkeyPatch) -> None:
    """An unhealthy primary reports its tasks as fenced, but the leader's word still renews their
    leases."""
    patch.setattr(GroupKeeper, "is_given_up", lambda keeper, group_id: False)


def drops_the_deputy(patch: pytest.MonkeyPatch) -> None:
    """Standbys give a deputy no promises once its node counts as down."""
    patch.setattr(Promises, "_may_promise", lambda promises, row, question: not row.is_lost)


def begins_empty(patch: pytest.MonkeyPatch) -> None:
    """A new primary begins with empty volumes instead of its copy."""
    right = SimPool.begin

    async def begin(pool: SimPool, group_id: str, epoch: int, base: str | None) -> None:
        await right(pool, group_id, epoch, base)
        live = pool._live(group_id)
        live.data = dict.fromkeys(live.data, ())
        live.sync()

    patch.setattr(SimPool, "begin", begin)


def retains_nothing(patch: pytest.MonkeyPatch) -> None:
    """A former primary deletes the writes that no other node has."""
    right = SimPool.retire
    patch.setattr(
        SimPool, "retire", lambda pool, group_id, keeps: right(pool, group_id, keeps=False)
    )


def keeps_all_snapshots(patch: pytest.MonkeyPatch) -> None:
    """No node deletes a snapshot that it no longer needs."""
    patch.setattr(decide, "superfluous", lambda row, snapshots, needed: [])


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
