"""Mistakes in the order of steps with which a synchronous copy would lack confirmed commits."""

from attrs import evolve

from meshswarm.features.standby import synchrony
from meshswarm.features.standby.agent.streams.copies import StreamCopies
from meshswarm.features.standby.synchrony import Name, Waiting, link_name
from meshswarm.model.volume_group import StandbyPolicy
from tools.sim.postgres.servers import VOLUME, Postgres, SimFollower, SimPrimary


def _change_steps(patch, change):
    right = synchrony.next_step
    patch.setattr(synchrony, "next_step", lambda *all_: change(right(*all_), *all_[:2]))


def names_before_waiting(patch):
    """The primary reports a close standby before the server waits for it."""

    def change(step, row, waiting):
        if not isinstance(step, Waiting) or step.round != waiting.round:
            return step
        return next(
            Name(x.node_id) for x in row.standbys if link_name(row, x.node_id) in step.names
        )

    _change_steps(patch, change)


def names_before_catching_up(patch):
    """The standby need not have the commits from before the server waited."""
    right = SimPrimary.settle

    async def settle(primary):
        return 0 * await right(primary)

    patch.setattr(SimPrimary, "settle", settle)


def trusts_the_senders(patch):
    """The position is noted once the senders know the setting, although commits do not."""

    async def settle(primary):
        return len(primary._live.data[VOLUME])

    patch.setattr(SimPrimary, "settle", settle)


def stops_waiting_first(patch):
    """The server stops waiting for a stalled standby before the log knows that."""

    def change(step, row, waiting):
        return evolve(waiting, names=()) if step == Name(None) and waiting.names else step

    _change_steps(patch, change)


def waits_only_for_the_candidate(patch):
    """While the candidate joins, the server no longer waits for the synchronous standby."""

    def change(step, row, waiting):
        if isinstance(step, Waiting):
            return evolve(step, names=step.names[:1])
        return None if step == Name(None) and row.stream.candidate != row.stream.sync else step

    _change_steps(patch, change)


def forgets_at_a_restart(patch):
    """A new server waits for nobody."""
    patch.setattr(Postgres, "names_at_start", lambda postgres, live: ())


def takes_any_copy(patch):
    """A copy that is not synchronous takes over without a person."""
    patch.setattr(StandbyPolicy, "bears", lambda policy, lacks_ms: True)


def discards_while_counted(patch):
    """A damaged copy is replaced while commits still wait for it."""
    right = StreamCopies._ask

    async def ask(copies, row):
        return (source := await right(copies, row)) and evolve(source, is_counted=False)

    patch.setattr(StreamCopies, "_ask", ask)


def inherits_another_history(patch):
    """A former primary follows although it has writes that the new one never got."""
    right = SimFollower.inherit

    async def inherit(follower, row, source):
        return await right(follower, row, evolve(source, forks=((1, 1 << 60),)))

    patch.setattr(SimFollower, "inherit", inherit)
