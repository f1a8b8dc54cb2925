"""Return to the data that a former primary has retained.

A takeover needs the present primary to stop its tasks. If that one is lost too, the data comes
back by a restore.
"""

from collections.abc import Sequence

from attrs import evolve, frozen

from meshswarm.actions.backups import copies, restoring
from meshswarm.actions.events import Tell, ignore
from meshswarm.actions.standby import takeovers
from meshswarm.actions.standby.takeovers import PlannedTakeover
from meshswarm.client import Client
from meshswarm.control.standby.prospects import last_retained, writes_since
from meshswarm.errors import Conflict
from meshswarm.model.backup import Restore
from meshswarm.model.standby import VolumeGroup
from meshswarm.store.lookups.standby_prospects import doubt_of_fence
from meshswarm.store.lookups.volume_transfers import name_of


@frozen(kw_only=True)
class PlannedRescue:
    """The restores that replace the data of a lost primary with that of an earlier one."""

    row: VolumeGroup
    restores: Sequence[Restore]
    loss: str


async def plan_failback(client: Client, volume: str) -> PlannedTakeover | PlannedRescue:
    """Return what a failback gives up. Raises `Conflict` if there is no data to return to."""
    view = await client.read(*copies.TABLES)
    row = takeovers.volume_group_with(view, volume)
    if (lost := last_retained(view, row)) is None:
        return await takeovers.plan_return(client, volume)
    known, prefix = await copies.gathered(client, view), f"{row.id}.{lost.epoch}."
    copy = next(
        (copy for copy in known if copy.origin and copy.origin.key.startswith(prefix)), None
    )
    if copy is None:
        said = f"{lost.source_name} no longer has its data of {row.title}, or does not answer"
        raise Conflict(said, hint="meshswarm backup ls")
    choice = evolve(copies.choice_of(view, known, volume), copy=copy)
    primary = name_of(view, row.primary)
    loss = (
        f"{row.title} starts from the data that {lost.source_name} has retained, which lacks "
        f"{writes_since(lost)}; if {primary} returns, it retains them"
    )
    if not row.standbys:  # such a primary renews its own lease
        loss += f"; {primary} may still serve if it is only cut off, so switch it off first"
    elif doubt := doubt_of_fence(view, row):
        loss += f"; {doubt} before you go on"
    return PlannedRescue(row=row, restores=restoring.planned_for(view, choice), loss=loss)


async def fail_back(
    client: Client,
    plan: PlannedTakeover | PlannedRescue,
    *,
    wait_s: float | None,
    tell: Tell = ignore,
) -> None:
    """Carry out the plan. With `wait_s` None, return once the cluster has recorded it."""
    if isinstance(plan, PlannedTakeover):
        await takeovers.take_over(client, plan, wait_s=wait_s, tell=tell)
    elif wait_s is None:
        await restoring.begin(client, plan.restores)
        tell(takeovers.accepted(plan.row, "taking over"))
    else:
        await restoring.restore(client, plan.restores, timeout_s=wait_s, tell=tell)
        tell(takeovers.accepted(plan.row, "taken over"))
