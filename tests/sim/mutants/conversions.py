"""Mistakes with which the conversion of a volume group loses data, or never ends."""

from attrs import evolve

from meshswarm.features.standby.agent import keeper
from meshswarm.features.standby.agent.old_pool import groups
from meshswarm.features.standby.agent.old_pool.conversions import Conversions
from tools.sim.mirrored.pool import SimMirrors


def skips_the_last_difference(patch):
    """The primary reports the end as soon as the tasks have stopped."""
    right = Conversions._work

    async def work(conversions, row, conversion, progress):
        if row.takeover and row.takeover.is_stopped:
            progress.takeover = row.takeover.number
        return await right(conversions, row, conversion, progress)

    patch.setattr(Conversions, "_work", work)


def copies_no_snapshot(patch):
    """Each snapshot of the image gets the live data."""
    right = SimMirrors.fill
    patch.setattr(
        SimMirrors, "fill", lambda me, group_id, _, **more: right(me, group_id, None, **more)
    )


def stays_in_the_old_pool(patch):
    """The primary leaves the old data in place, and the engine's volumes show it."""

    async def leave_old_pool(me, pool, mirrors, row):
        pass

    patch.setattr(keeper, "leave_old_pool", leave_old_pool)


def keeps_the_old_copy(patch):
    """A standby never deletes its copy in the old pool."""
    patch.setattr(groups, "_is_last_resort", lambda me, mirrors, row: True)


def never_calls_it_copied(patch):
    """The primary's reports never let the tasks stop."""
    right = Conversions._report

    def report(conversions, row, conversion, progress):
        return right(conversions, row, conversion, evolve(progress, passes=0))

    patch.setattr(Conversions, "_report", report)
