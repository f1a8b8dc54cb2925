"""Mistakes between the mirror's core and the log, which lose synced writes or never recover."""

from attrs import evolve

from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.mirrored import copies, primaries
from meshswarm.features.standby.agent.mirrored.primaries import MirrorPrimaries
from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.standby import StandbySide
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.handlers.standby import takeovers
from tools.sim.mirrored.journal import SECTOR_BYTES
from tools.sim.mirrored.pool import SimMirrors


def names_a_standby_that_catches_up(patch):
    """The primary reports each standby as synchronous, whatever it has."""
    right = decide.next_synchronous

    def next_synchronous(roles, status):
        linked = {x: copy._replace(is_in_sync=True) for x, copy in status.copies.items()}
        return right(roles, status._replace(copies=frozendict(linked)))

    patch.setattr(decide, "next_synchronous", next_synchronous)


def goes_on_alone(patch):
    """The primary stops waiting for a silent standby without the log's word."""
    right = primaries.roles_of
    patch.setattr(primaries, "roles_of", lambda row: right(row)._replace(may_go_alone=True))


def trusts_a_withdrawn_standby(patch):
    """The log believes that any complete copy has all synced writes."""
    patch.setattr(takeovers, "has_all_writes", lambda row, mirror, node_id: True)


def loses_without_consent(patch):
    """The default of `max_loss` applies to a mirrored group."""
    patch.setattr(VolumeGroup, "max_loss_s", property(lambda row: row.policy.max_loss_s))


def understates_the_loss(patch):
    """A withdrawn copy is said to lack one millisecond."""
    patch.setattr(takeovers, "_lacks_ms", lambda *_: 1)


def misplaces_a_write(patch):
    """A standby applies one write to the image's first sector instead."""
    right = StandbySide.handle

    def handle(side, link, kind, first, second, payload):
        is_hit = (kind, first) == (frames.WRITE, 13 * SECTOR_BYTES)
        right(side, link, kind, 0 if is_hit else first, second, payload)

    patch.setattr(StandbySide, "handle", handle)


def retains_nothing(patch):
    """A catch-up overwrites the writes that a lossy takeover has given up."""
    right = takeovers.next_epoch
    patch.setattr(takeovers, "next_epoch", lambda *given: evolve(right(*given), lossy_epoch=0))


def retains_no_snapshot(patch):
    """A node deletes the kept snapshots that have left the row."""

    async def retain_stranded(mirrors, row, present):
        pass

    patch.setattr(copies, "retain_stranded", retain_stranded)
    patch.setattr(primaries, "retain_stranded", retain_stranded)


def keeps_all_snapshots(patch):
    """The primary deletes no snapshot."""

    async def delete_snapshot(mirrors, group_id, snapshot):
        pass

    patch.setattr(SimMirrors, "delete_snapshot", delete_snapshot)


def restores_nothing(patch):
    """A restore begins the next epoch with the present image."""

    async def revert(primary, row, status, *, retains):
        pass

    patch.setattr(MirrorPrimaries, "_revert", revert)


def leaves_tasks_on_a_dead_mount(patch):
    """The tasks run on after their mirror process has died."""
    patch.setattr(MirrorPrimaries, "has_stale_tasks", lambda primary, group_id: False)
