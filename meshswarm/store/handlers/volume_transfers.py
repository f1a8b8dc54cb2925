"""Carry out the commands about transfers of volumes: the steps of their state machine.

*Invariant:* slots are bound to a move's target in the same entry that ends its copying, and only
the target's last attempt can end it.
"""

import re
from collections.abc import Collection

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeState
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.store.handlers.archives import end_lines
from meshswarm.store.handlers.standby import streams
from meshswarm.store.handlers.volumes import bound_by
from meshswarm.store.lookups.group_prospects import check_restore
from meshswarm.store.lookups.volume_groups import group_among, groups_by_volume
from meshswarm.store.lookups.volume_transfers import (
    name_of,
    tasks_using,
    title_of,
    transfer_using,
    unfinished,
)
from meshswarm.store.lookups.volumes import RESTORED, places_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.volumes import (
    AdvanceTransfer,
    BeginTransfer,
    CancelTransfer,
    ClaimTransfer,
    ReportTransfer,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_TRANSFERS = 32
"""How many transfers may be unfinished. The same number of finished ones is kept."""

MAX_VOLUMES = 64
"""How many volumes one transfer may have."""

MAX_ATTEMPTS = 5
"""How often an agent may begin to check or to copy before the transfer is given up."""

MAX_MESSAGE = 600

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")

_NEXT = {
    TransferPhase.CHECKING: TransferPhase.STOPPING,
    TransferPhase.STOPPING: TransferPhase.COPYING,
    TransferPhase.COPYING: TransferPhase.CLEANING,
    TransferPhase.CLEANING: TransferPhase.DONE,
    TransferPhase.UNDOING: TransferPhase.FAILED,
}


def begin(transaction: Transaction, command: BeginTransfer) -> Effects:
    """Lock the volumes on both nodes."""
    view = transaction.view
    if (known := view.volume_transfers.get(command.id)) is not None:
        is_same = known.kind is command.kind is TransferKind.BACKUP and known.names == command.names
        if not is_same or not known.phase.is_open:
            raise Conflict(f"{title_of(view, known)} is {known.phase.value}")
        return _put(transaction, evolve(known, advanced_at_ms=view.clock_ms))
    _check_form(command)
    row = VolumeTransfer(
        id=command.id,
        kind=command.kind,
        names=command.names,
        source=command.source,
        target=command.target,
        replaces=command.replaces,
        merges=command.merges,
    )
    return add(transaction, row)


def add(transaction: Transaction, row: VolumeTransfer) -> Effects:
    """Add a new transfer, unless its nodes or the users of its volumes forbid that."""
    view = transaction.view
    row = evolve(row, started_at_ms=view.clock_ms)
    _check_nodes(view, row)
    _check_users(view, row)
    over = [row for row in view.volume_transfers.values() if row.phase.is_over]
    for old in sorted(over, key=lambda row: (row.version, row.id))[: 1 - MAX_TRANSFERS]:
        transaction.drop_row(Table.VOLUME_TRANSFERS, old.id)
    is_backup = row.kind is TransferKind.BACKUP
    return _enter(transaction, row, TransferPhase.STOPPING if is_backup else row.phase)


def _check_form(command: BeginTransfer) -> None:
    if not 0 < len(set(command.names)) == len(command.names) <= MAX_VOLUMES:
        raise Invalid(f"a {command.kind.value} takes 1 to {MAX_VOLUMES} different volumes")
    for name in (command.id, *command.names):
        if not _NAME.fullmatch(name):
            raise Invalid(f"{name!r:.100} is not a valid name", hint="meshswarm volume ls")
    if (command.source != command.target) != (command.kind is TransferKind.MOVE):
        raise Invalid("a move has two different nodes, and a restore or backup has one")
    if not {*command.merges} <= set(command.names if command.kind is TransferKind.MOVE else ()):
        raise Invalid("only volumes that are moved can be merged")


def _check_nodes(view: View, new: VolumeTransfer) -> None:
    hint = "meshswarm volume moves"
    if len(unfinished(view)) >= MAX_TRANSFERS:
        raise Conflict(f"{MAX_TRANSFERS} transfers of volumes are unfinished, the limit", hint=hint)
    for node_id in (new.source, new.target):
        node = view.nodes.get(node_id)
        if node is None or node.state is NodeState.DOWN:
            state = "has left the cluster" if node is None else "is down"
            raise Conflict(f"{name_of(view, node_id)} {state}", hint="meshswarm node ls")
        for name in new.names:
            if (other := transfer_using(view, node_id, name)) is not None:
                raise Conflict(f"{title_of(view, other)} is not finished", hint=hint)


def _check_users(view: View, new: VolumeTransfer) -> None:
    names = ", ".join(new.names)
    for task in tasks_using(view, new.source, new.names):
        if task.service_id in view.runs and task.is_live:
            raise Conflict(
                f"the job {task.service_name} is using {names}",
                hint="wait until its run has ended, or cancel the run: meshswarm job ls",
            )
    in_groups = [name for name in new.names if name in groups_by_volume(view)]
    if in_groups and new.kind is TransferKind.MOVE:
        raise Conflict(f"{in_groups[0]} has a standby, and moves only with its volume group")
    for name in in_groups:
        check_restore(view, name, new.target)
    if new.kind is TransferKind.MOVE:
        whole = set(new.names) - set(new.merges)
        there = [row.key for row in bound_by(view, new.target, whole)]
        there += [task.name for task in tasks_using(view, new.target, whole)]
        if there:
            raise Conflict(
                f"{name_of(view, new.target)} has its own {names}, with the data of {there[0]}",
                hint="choose another node, or remove that volume first: meshswarm volume ls",
            )


def cancel(transaction: Transaction, command: CancelTransfer) -> Effects:
    """Let the tasks start again with the old data."""
    view = transaction.view
    row = _row(view, command.id)
    if row.phase.is_failure:
        return ()
    if not row.phase.is_open:
        raise Conflict(f"{title_of(view, row)} is complete, and cannot be cancelled")
    if row.kind is TransferKind.BACKUP:
        return _enter(transaction, row, TransferPhase.DONE)
    if not row.can_be_undone and not command.force:
        raise Conflict(
            f"{title_of(view, row)} has begun to replace the data",
            hint="with --force it ends, and tasks start with whatever the volume contains",
        )
    return _give_up(transaction, row, "it was cancelled")


def advance(transaction: Transaction, command: AdvanceTransfer) -> Effects:
    """End a phase for which no agent will report."""
    row = _row(transaction.view, command.id, command.phase)
    if command.failure and row.phase.is_open:
        return _give_up(transaction, row, command.failure)
    if row.phase.is_over or row.phase is TransferPhase.COPYING:
        raise Conflict(f"the leader cannot end the phase `{row.phase.value}`")
    return _enter(transaction, row, _NEXT[row.phase])


def claim(transaction: Transaction, command: ClaimTransfer) -> Effects:
    """Count an attempt."""
    row = _row(transaction.view, command.id, command.phase)
    if (command.node_id, command.attempt) != (row.worker, row.attempt + 1):
        raise Conflict(f"attempt {command.attempt} of transfer {row.id} is not the next one")
    return _put(transaction, evolve(row, attempt=command.attempt))


def report(transaction: Transaction, command: ReportTransfer) -> Effects:
    """Record what the present attempt has reached."""
    view = transaction.view
    row = _row(view, command.id, command.phase)
    if (command.node_id, command.attempt) != (row.worker, row.attempt):
        raise Conflict(f"attempt {command.attempt} of transfer {row.id} is not the present one")
    if command.obstacle:
        if row.can_be_undone and (command.is_lasting or row.attempt >= MAX_ATTEMPTS):
            return _give_up(transaction, row, command.obstacle)
        return _put(transaction, evolve(row, obstacle=command.obstacle[:MAX_MESSAGE]))
    if row.phase is TransferPhase.CHECKING:
        row = evolve(row, total_bytes=command.size_bytes, message=command.warning[:MAX_MESSAGE])
    elif row.phase is TransferPhase.COPYING:
        message = command.warning[:MAX_MESSAGE] if row.merges else row.message
        row = evolve(row, copied_bytes=command.size_bytes, message=message)
    if not command.is_done:
        return _put(transaction, evolve(row, advanced_at_ms=view.clock_ms, obstacle=""))
    if row.phase is TransferPhase.CHECKING and command.keeps_running and row.paths:
        return _enter(transaction, evolve(row, keeps_running=True), TransferPhase.COPYING)
    if row.phase is TransferPhase.COPYING and row.kind is TransferKind.MOVE:
        rebind(transaction, row.names, row.source, row.target)
    elif row.phase is TransferPhase.COPYING:
        _bind_restored(transaction, row)
    return _enter(transaction, row, _NEXT[row.phase])


def _bind_restored(transaction: Transaction, row: VolumeTransfer) -> None:
    """Lead the slots of the lost node, or else the volumes' next user, to the restored data."""
    if row.replaces is not None:
        rebind(transaction, row.names, row.replaces, row.target)
    for name in row.names:
        if not bound_by(transaction.view, row.target, {name}):
            now_ms = transaction.view.clock_ms
            held = HeldVolumes(
                service=name, slot=RESTORED, node_id=row.target, names=(name,), since_ms=now_ms
            )
            transaction.put_row(Table.HELD_VOLUMES, held.key, held)


def rebind(
    transaction: Transaction, names: Collection[str], source: NodeId, target: NodeId
) -> None:
    """Bind every slot that had the volumes on the source to the target."""
    view = transaction.view
    for held in bound_by(view, source, set(names)):
        places = {
            name: target if name in names and place == source else place
            for name, place in places_of(held).items()
        }
        keeps_some = held.unnamed_of is not None or held.node_id in places.values()
        node_id = held.node_id if keeps_some else target
        moved = evolve(
            held,
            node_id=node_id,
            names=tuple(sorted(name for name, place in places.items() if place == node_id)),
            elsewhere={name: place for name, place in sorted(places.items()) if place != node_id},
            placed_at=view.index,  # so that the ended tasks on the source no longer count
            since_ms=view.clock_ms,
        )
        transaction.put_row(Table.HELD_VOLUMES, moved.key, moved)


def _give_up(transaction: Transaction, row: VolumeTransfer, why: str) -> Effects:
    has_copied = row.kind is TransferKind.MOVE and row.phase is TransferPhase.COPYING
    has_rests = has_copied or row.kind is TransferKind.RESTORE
    phase = TransferPhase.UNDOING if has_rests else TransferPhase.FAILED
    return _enter(transaction, evolve(row, message=why[:MAX_MESSAGE]), phase)


def _enter(transaction: Transaction, row: VolumeTransfer, phase: TransferPhase) -> Effects:
    now_ms = transaction.view.clock_ms
    _put(transaction, evolve(row, phase=phase, attempt=0, obstacle="", advanced_at_ms=now_ms))
    if row.kind is TransferKind.RESTORE and phase is TransferPhase.COPYING:
        end_lines(transaction, () if row.keeps_running else row.names)
        for name in row.names:
            if (own := group_among(transaction.view, [name], [row.target])) and own.policy.streams:
                streams.replace_data(transaction, own)
    return tuple((name, phase.value) for name in row.names)


def _put(transaction: Transaction, row: VolumeTransfer) -> Effects:
    transaction.put_row(Table.VOLUME_TRANSFERS, row.id, row)
    return ()


def _row(view: View, transfer_id: str, phase: TransferPhase | None = None) -> VolumeTransfer:
    row = view.volume_transfers.get(transfer_id)
    if row is None:
        raise NotFound(f"there is no transfer {transfer_id:.100}", hint="meshswarm volume moves")
    if phase is not None and row.phase is not phase:
        raise Conflict(f"{title_of(view, row)} is {row.phase.value}, not {phase.value}")
    return row
