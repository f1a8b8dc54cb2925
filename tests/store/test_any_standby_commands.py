"""Check the invariants of a volume group after any sequence of commands, sensible or not."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.features.standby.agent.mirrored.mirrors import roles_of
from meshswarm.model.volume_group import Change, CopyState, TakeoverKind, VolumeGroup
from meshswarm.store.command_text import MAX_LENGTH, in_words
from meshswarm.store.commands import Command, decode_command, encode_command
from meshswarm.store.lookups.mirrors import may_go_alone, refuses_epoch
from meshswarm.store.topics import volume_groups as standby_commands
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import commit
from tests.support.standby_world import TWO_COPIES, A, B, C, StandbyWorld, unconverted

MIRRORED = StandbyWorld.with_db(TWO_COPIES).view
AT_REST = [unconverted(MIRRORED), MIRRORED]


def _commands(row: VolumeGroup) -> tuple[st.SearchStrategy[Command], ...]:
    """Return the kinds of commands about this group. Most are of its present revision and takeover.

    A test picks one kind first: `one_of` would examine all of them anew at each step.
    """
    key, nodes = st.just(row.id), st.sampled_from([row.primary, B.id, C.id, A.id])
    number, revision = (st.sampled_from([n, n, n, n - 1]) for n in (row.takeovers, row.revision))
    names = st.sampled_from(
        [f"{row.revision}-7-0", "1-6-0", "", *(snapshot.name for snapshot in row.kept)]
    )
    changes = st.dictionaries(st.sampled_from(["data", "wal"]), st.sampled_from(Change))
    report = {"id": key, "node_id": nodes, "revision": revision, "takeover": number}
    last_round = row.mirror.round if row.mirror else 0
    return (
        st.builds(
            standby_commands.ReportMirror,
            id=key,
            node_id=nodes,
            round=st.sampled_from([last_round, last_round, last_round - 1]),
            synchronous=st.lists(nodes, max_size=2).map(tuple),
        ),
        st.builds(
            standby_commands.BeginTakeover, id=key, kind=st.sampled_from(TakeoverKind), target=nodes
        ),
        st.builds(
            standby_commands.ReportStandby,
            **report,
            snapshot=names,
            state=st.sampled_from(CopyState),
        ),
        st.builds(standby_commands.SwitchPrimary, id=key, takeover=number, node_id=nodes),
        st.builds(standby_commands.ReportPrimary, **report, snapshot=names, kept=st.tuples(names)),
        st.builds(standby_commands.NoteStopped, id=key, takeover=number),
        st.builds(standby_commands.CancelTakeover, id=key, takeover=number),
        st.builds(standby_commands.AcceptLoss, id=key, takeover=number),
        st.builds(standby_commands.MoveVolumeGroup, id=key, node_id=st.none() | nodes),
        st.builds(standby_commands.KeepSnapshot, id=key),
        st.builds(standby_commands.DropSnapshot, id=key, name=names),
        st.builds(standby_commands.RestoreSnapshot, id=key, name=names),
        st.builds(
            standby_commands.SetStandbys, id=key, node_ids=st.lists(nodes, max_size=2).map(tuple)
        ),
        st.builds(standby_commands.ReportStartCheck, id=key, node_id=nodes, obstacle=names),
        st.builds(standby_commands.ReportDropped, id=key, node_id=nodes),
        st.builds(
            standby_commands.ShapeVolumeGroup,
            id=key,
            node_id=nodes,
            policy=st.just(row.policy),
            services=st.sampled_from([("db",), ("db",), ()]),
            changes=changes,
        ),
        st.builds(ForgetVolumes, node_id=nodes, names=st.just(("data",)), force=st.booleans()),
    )


def _check(before: VolumeGroup, after: VolumeGroup) -> None:
    standbys = {standby.node_id for standby in after.standbys}
    assert after.primary not in standbys
    assert standbys.isdisjoint(after.dropped)
    assert after.takeover is not None or not any(standby.offer for standby in after.standbys)
    assert before.started_epoch <= after.started_epoch <= after.epoch
    assert after.revision - before.revision >= after.epoch - before.epoch >= 0
    if after.primary != before.primary:
        candidate = before.standby(after.primary)
        assert candidate is not None
        assert candidate.offer is not None
        assert (before.epoch + 1, candidate.offer.snapshot) == (after.epoch, after.base)


def _check_mirror(before: VolumeGroup, after: VolumeGroup, command: Command) -> None:
    old, new = roles_of(before), roles_of(after)
    assert new == old or new.round > old.round
    assert new.synchronous <= new.standbys
    assert new.synchronous.isdisjoint(after.mirror.withdrawn_ms)
    if new.synchronous - old.synchronous:
        assert isinstance(command, standby_commands.ReportMirror)
        assert (before.primary, old.round) == (command.node_id, command.round)
        assert not refuses_epoch(before)
    if new.epoch > old.epoch or (may_go_alone(before) and not may_go_alone(after)):
        assert not new.synchronous
    for standby in after.standbys:
        assert standby.state is not CopyState.WHOLE or standby.node_id in new.synchronous
    if new.epoch > old.epoch and before.is_lost and before.started_epoch == before.epoch:
        assert after.last_switch.lost_ms != 0 or after.primary in old.synchronous


@pytest.mark.parametrize("start", AT_REST, ids=["snapshots", "mirror"])
@given(data=st.data())
def test_any_commands_leave_a_sound_set(start, data: st.DataObject) -> None:
    view, (key,) = start, start.volume_sets
    for _ in range(data.draw(st.integers(10, 40), label="steps")):
        kinds = _commands(before := view.volume_sets[key])
        command = data.draw(kinds[data.draw(st.sampled_from(range(len(kinds))), label="kind")])
        assert decode_command(encode_command(command)) == command
        assert 0 < len(in_words(command, view)) <= MAX_LENGTH
        applied = commit(view, command)
        view = applied.view
        if applied.outcome.error is not None:
            assert (before, frozenset()) == (view.volume_sets[key], frozenset(applied.changed))
        elif key not in view.volume_sets:
            break
        _check(before, view.volume_sets[key])
        if before.mirror is not None:
            _check_mirror(before, view.volume_sets[key], command)
    assert decode_view(encode_view(view)) == view
