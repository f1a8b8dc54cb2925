"""Mistakes in the mirror's protocol."""

from contextlib import suppress

from meshswarm.features.standby.mirror import frames, standby
from meshswarm.features.standby.mirror.catch_up import CatchUp
from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.interface import IMAGE, STAGING
from meshswarm.features.standby.mirror.primary import PrimarySide, StandbyPeer
from meshswarm.features.standby.mirror.standby import StandbySide
from tools.sim.mirror.world import ModelLog


def _before(patch, owner, name, step):
    """Call `step` with the arguments of a method, before that method."""
    right = getattr(owner, name)

    def wrong(*arguments):
        step(*arguments)
        return right(*arguments)

    patch.setattr(owner, name, wrong)


def goes_on_alone_without_the_log(patch):
    def give_up(primary):
        for peer in primary.peers.values():
            if peer.progress().should_withdraw:
                primary._withdraw(peer)

    _before(patch, PrimarySide, "tick", give_up)


def waits_only_for_named_standbys(patch):
    right = PrimarySide._answer_flushes

    def answer(primary):
        peers = primary.peers
        primary.peers = {name: peers[name] for name in sorted(primary._roles.synchronous)}
        right(primary)
        primary.peers = peers

    patch.setattr(PrimarySide, "_answer_flushes", answer)


def forgets_a_joining_standby_at_a_restart(patch):
    patch.setattr(PrimarySide, "_save_awaited", lambda primary, node_id: True)


def trusts_an_old_word_after_a_restart(patch):
    def forget(mirror, roles):
        if mirror._roles is None and roles[:2] < mirror._record.value[:2]:
            mirror._record.value = mirror._record.value._replace(epoch=0, round=0)

    _before(patch, Mirror, "tell", forget)


def does_not_flush_the_own_disk(patch):
    _before(patch, PrimarySide, "flush", lambda side, _: setattr(side, "_synced", side._position))


def answers_from_memory(patch):
    _before(patch, StandbySide, "handle", lambda side, *_: setattr(side, "_is_unsynced", False))


def catches_up_in_place(patch):
    def write_to_the_image(side, link, kind, first, second, payload):
        is_write = (
            kind == frames.WRITE and side._target == STAGING and side._record.value.data_epoch
        )
        if is_write and first + len(payload) <= side._store.size(IMAGE):
            with suppress(OSError):
                side._store.write(IMAGE, first, payload)

    _before(patch, StandbySide, "handle", write_to_the_image)


def forgets_the_unanswered_writes_of_a_link(patch):
    _before(patch, StandbyPeer, "disconnect", lambda peer: peer.flushes.clear())


def uses_old_bitmaps_after_a_crash(patch):
    right = frames.RecordFile.save

    def save(record, value):
        right(record, value._replace(bitmaps=value.bitmaps or record.value.bitmaps))

    patch.setattr(frames.RecordFile, "save", save)


def drops_the_work_for_a_deleted_snapshot(patch):
    def drop(catch_up, snapshot):
        for target, regions in catch_up._passes:
            if target == snapshot:
                regions.edges.clear()

    _before(patch, CatchUp, "remove_snapshot", drop)


def hides_a_partial_write(patch):
    right = StandbyPeer.forward

    def write(primary, *arguments):
        def forward(*change):
            if not primary.fault:
                right(*change)

        patch.setattr(StandbyPeer, "forward", forward)

    _before(patch, PrimarySide, "write", write)


def keeps_deleted_snapshots(patch):
    right = StandbySide._apply
    patch.setattr(
        StandbySide,
        "_apply",
        lambda side, link, kind, *rest: kind == frames.DELETE or right(side, link, kind, *rest),
    )


def never_replaces_a_silent_link(patch):
    def hope(primary):
        for peer in primary.peers.values():
            peer.silent_ticks = min(peer.silent_ticks, primary._limits.overdue_ticks)

    _before(patch, PrimarySide, "tick", hope)


def wants_every_block(patch):
    right = standby.checksums
    patch.setattr(standby, "checksums", lambda *arguments: [standby.HOLE] * len(right(*arguments)))


def takes_over_with_any_standby(patch):
    patch.setattr(ModelLog, "_force", ModelLog._take_over)
