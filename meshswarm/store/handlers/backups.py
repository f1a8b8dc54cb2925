"""Carry out the commands about backups in a repository, and about restores from them.

*Invariant:* a restore touches live data only through the transfer that its present attempt begins.
"""

import re
from collections import Counter

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.backup import (
    OPEN_MS,
    PLAN,
    Backup,
    BackupPlan,
    Part,
    PartKind,
    Restore,
    RestorePhase,
    backup_id,
    is_inner_path,
    trial_name,
)
from meshswarm.model.postgres import Goal
from meshswarm.model.volume_transfer import TransferKind, VolumeTransfer
from meshswarm.store.handlers import previews
from meshswarm.store.handlers import volume_transfers as transfers
from meshswarm.store.handlers.standby.volume_groups import put_group, without_volumes
from meshswarm.store.lookups.backups import (
    RESUME,
    backup_under_way,
    check_target,
    find_plan,
    is_held,
    newest_first,
    plan_of,
    restores_under_way,
)
from meshswarm.store.lookups.previews import previews_in
from meshswarm.store.lookups.volume_transfers import is_lost, name_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics import backups as commands
from meshswarm.store.transaction import Transaction
from meshswarm.store.versions import WITH_COPIES, is_earlier
from meshswarm.store.view import Table, View

MAX_BACKUPS = 1_000
"""How many backups the cluster lists. Beyond that it forgets the oldest, and deletes nothing."""

MAX_PARTS = 1_000
"""How many parts a backup may have, and how many restores may be under way."""

KEPT_RESTORES = 32

MAX_OPENED = 8
"""How many copies of one stack's data may be open."""

MAX_PATHS = 100
"""How many single files and folders of a volume one restore may name."""

CANCELLED = "it was cancelled"
MAX_MESSAGE = 600

LOST = "its snapshot is no longer in the repository"

_ID = re.compile(r"[a-z0-9]{1,10}")
_PHASES = list(RestorePhase)


def put_plan(transaction: Transaction, command: commands.PutBackupPlan) -> Effects:
    """Write the plan."""
    view, plan, present = transaction.view, command.plan, plan_of(transaction.view)
    if plan.key_id not in view.secrets_keys:
        raise Invalid("the repository's credentials are not encrypted with the cluster's key")
    if plan.version != (present.version if present else 0):
        raise Conflict("the settings of backups have changed meanwhile", hint="try again")
    if present is not None and present.repository_id != plan.repository_id:
        if backup_under_way(view) or restores_under_way(view):
            raise Conflict(
                f"a backup, restore or drill is using {present.repository}",
                hint="wait for its end, or run `meshswarm backup cancel`",
            )
        restores = [key for key, row in view.restores.items() if not row.preview]
        for table, rows in ((Table.BACKUPS, view.backups), (Table.RESTORES, restores)):
            for key in sorted(rows):
                transaction.drop_row(table, key)
    transaction.put_row(Table.BACKUP_PLANS, PLAN, evolve(plan, since_ms=view.clock_ms))
    if present is not None and present.is_held != plan.is_held:
        _announce_address(transaction)
    return ()


def _announce_address(transaction: Transaction) -> None:
    for key, entry in transaction.view.http_entries.items():
        transaction.put_row(Table.HTTP_ENTRIES, key, entry)


def end_hold(transaction: Transaction, _: commands.EndHold) -> Effects:
    """Remove the placeholder plan that keeps a cluster without a repository on hold."""
    if is_held(transaction.view) and plan_of(transaction.view) is None:
        transaction.drop_row(Table.BACKUP_PLANS, PLAN)
        _announce_address(transaction)
    return ()


def hold(transaction: Transaction, *, always: bool = False) -> None:
    """Put a restored cluster on hold, and end the work that the original one had under way."""
    view = transaction.view
    if (plan := plan_of(view)) is None:
        if not always:
            return
        plan = BackupPlan(repository="", repository_id="", series="", sealed=b"", key_id="")
    transaction.put_row(Table.BACKUP_PLANS, PLAN, evolve(plan, is_held=True))
    if (backup := backup_under_way(view)) is not None:  # the state is the last part of a backup
        transaction.put_row(Table.BACKUPS, backup.id, evolve(backup, ended_at_ms=view.clock_ms))
    for row in (*restores_under_way(view), *(row for row, _ in previews_in(view))):
        why = "the cluster itself was restored"
        _put(transaction, evolve(row, phase=RestorePhase.CLEANING, failure=why))


def begin_backup(transaction: Transaction, command: commands.BeginBackup) -> Effects:
    """Add a backup, which the leader then makes."""
    view, earlier = transaction.view, newest_first(transaction.view)
    if find_plan(view).is_held:
        raise Conflict("this cluster was restored, and writes no backups yet", hint=RESUME)
    if (other := backup_under_way(view)) is not None:
        raise Conflict(f"the backup {other.id} is under way", hint="meshswarm backup ls")
    at_ms = max(view.clock_ms, earlier[0].started_at_ms + 1_000 if earlier else 0)
    while backup_id(at_ms) in view.backups:  # named while the cluster's time was ahead
        at_ms += 1_000
    row = Backup(id=backup_id(at_ms), started_at_ms=at_ms, accepts_sizes=command.accepts_sizes)
    for old in earlier[MAX_BACKUPS - 1 :]:
        transaction.drop_row(Table.BACKUPS, old.id)
    transaction.put_row(Table.BACKUPS, row.id, row)
    return ((row.id, "started"),)


def record_part(transaction: Transaction, command: commands.RecordPart) -> Effects:
    """Add the part, in place of that of an earlier attempt."""
    row = _open_backup(transaction.view, command.backup)
    part = evolve(command.part, failure=command.part.failure[:MAX_MESSAGE])
    others = [other for other in row.parts if other.key != part.key]
    if len(others) >= MAX_PARTS and part.kind is PartKind.DATA:
        raise Invalid(f"a backup has at most {MAX_PARTS} volumes and paths")
    transaction.put_row(Table.BACKUPS, row.id, evolve(row, parts=(*others, part)))
    return ()


def end_backup(transaction: Transaction, command: commands.EndBackup) -> Effects:
    """Record the end of a backup."""
    row = evolve(
        _open_backup(transaction.view, command.id),
        ended_at_ms=transaction.view.clock_ms,
        failure=command.failure[:MAX_MESSAGE],
        untidy=command.untidy[:MAX_MESSAGE],
    )
    transaction.put_row(Table.BACKUPS, row.id, row)
    return ()


def _open_backup(view: View, key: str) -> Backup:
    row = view.backups.get(key)
    if row is None or row.ended_at_ms:
        raise Conflict(f"the backup {key:.100} is not under way", hint="meshswarm backup ls")
    return row


def forget_backups(transaction: Transaction, command: commands.ForgetBackups) -> Effects:
    """Bring the list in line with the repository."""
    lost = set(command.lost)

    def checked(part: Part) -> Part:
        return evolve(part, snapshot="", failure=LOST) if part.snapshot in lost else part

    for row in newest_first(transaction.view):
        if row.id in command.ids:
            transaction.drop_row(Table.BACKUPS, row.id)
        elif (parts := tuple(map(checked, row.parts))) != row.parts:
            transaction.put_row(Table.BACKUPS, row.id, evolve(row, parts=parts))
    return ()


def begin_restores(transaction: Transaction, command: commands.BeginRestores) -> Effects:
    """Add restores, which the leader then carries out."""
    view, others = transaction.view, restores_under_way(transaction.view)
    if not any(row.origin or row.is_blank for row in command.restores):
        find_plan(view)
    _check_openings([*others, *command.restores])
    if len(others) + len(command.restores) > MAX_PARTS:
        raise Conflict(f"at most {MAX_PARTS} restores can be under way")
    for row in command.restores:
        _check_new(view, row, others)
    over = sorted(view.restores.values(), key=lambda row: (row.started_at_ms, row.id))
    outdated = [row for row in over if row.is_over and row.swaps][:-KEPT_RESTORES]
    if any(row.opening for row in command.restores):
        outdated = [x for x in over if x.opening and x.phase is RestorePhase.OVER][:-KEPT_RESTORES]
    if any(row.is_drill for row in command.restores):
        outdated = [row for row in over if row.is_drill]
        plan = evolve(find_plan(view), drilled_at_ms=view.clock_ms)
        transaction.put_row(Table.BACKUP_PLANS, PLAN, plan)
    for row in outdated:
        transaction.drop_row(Table.RESTORES, row.id)
    for row in command.restores:
        is_ahead = row.goal and not row.goal.position and row.goal.at_ms >= view.clock_ms
        begun = evolve(row, started_at_ms=view.clock_ms, goal=Goal() if is_ahead else row.goal)
        _put(transaction, _renewed(view, begun))
    return ()


def _check_new(view: View, row: Restore, others: list[Restore]) -> None:
    if row.preview:
        raise Invalid("a preview is not begun as a restore")
    if not _ID.fullmatch(row.id) or row.id in view.restores:
        raise Invalid(f"{row.id!r:.100} is not a new id of a restore")
    if row.origin is None and row.backup not in view.backups and not row.is_blank:
        raise NotFound(f"there is no backup {row.backup:.100}", hint="meshswarm backup ls")
    tried = [slot.rpartition(".")[0] for slot in row.trials]
    if row.rehearsal and not (
        row.is_joint and tried == [spec.name for spec in row.rehearsal.specs]
    ):
        raise Invalid("a rehearsal tries one slot of each of its services, all together")
    if row.origin or row.paths or row.opening or any(part.recovery for part in row.parts):
        _check_copy(view, row)
    for other in (restore for restore in others if restore.work == row.work and not row.opening):
        is_same = {*row.slots} & {*other.slots} or (
            row.node_id == other.node_id and {*row.names} & {*other.names}
        )
        if row.is_drill or (is_same and other.phase is not RestorePhase.CLEANING):
            raise Conflict(
                f"a {row.work} of {other.title} is under way",
                hint="`meshswarm backup status` shows it, and `meshswarm backup cancel` ends it",
            )
    if row.swaps:
        check_target(view, row)


def _check_copy(view: View, row: Restore) -> None:
    """Check the nodes, the goal and the paths of a restore."""
    for node_id in (row.node_id, (row.origin or row).node_id):
        if is_lost(view, node_id):
            raise Conflict(f"{name_of(view, node_id)} is down", hint="meshswarm node ls")
        # Logs of earlier releases have this refusal, and must replay to the same state.
        if is_earlier(node := view.nodes[node_id], WITH_COPIES):
            raise Conflict(
                f"{node.name} runs meshswarm {node.description.meshswarm_version}, which only "
                "restores complete backups",
                hint="meshswarm cluster upgrade",
            )
    if row.goal and row.goal.snapshot and (row.sources or row.paths or not row.opening):
        raise Invalid("a volume group returns only to a complete snapshot of its own")
    for paths in row.paths.values():
        if not 0 < len(paths) <= MAX_PATHS or not all(map(is_inner_path, paths)):
            raise Invalid(f"a restore takes 1 to {MAX_PATHS} paths inside each volume")


def _check_openings(rows: list[Restore]) -> None:
    stacks = Counter(row.opening.stack for row in rows if row.opening and row.phase.is_open)
    if max(stacks.values(), default=0) > MAX_OPENED:
        raise Conflict(
            f"at most {MAX_OPENED} copies of a stack's data can be open",
            hint="`meshswarm backup status` lists them",
        )


def _renewed(view: View, row: Restore) -> Restore:
    until_ms = view.clock_ms + (1_000 * row.preview.policy.idle_s if row.preview else OPEN_MS)
    return evolve(row, opening=evolve(row.opening, until_ms=until_ms)) if row.opening else row


def _open_restore(view: View, key: str) -> Restore:
    row = view.restores.get(key)
    if row is None or not row.phase.is_open:
        why = (row.failure or f"it is {row.phase.value}") if row else "it is not listed"
        raise Conflict(
            f"the restore {key:.100} has moved on: {why}", hint="meshswarm backup status"
        )
    return row


def mark_opened(transaction: Transaction, command: commands.MarkOpened) -> Effects:
    """Let the client use the copy."""
    row = _open_restore(transaction.view, command.id)
    if row.opening is None or row.attempt != command.attempt:
        raise Conflict(f"attempt {command.attempt} of restore {row.id} is outdated")
    ready = evolve(row.opening, is_ready=True, remark=command.remark[:MAX_MESSAGE])
    if row.rehearsal is not None:
        ready = evolve(ready, rehearsal=evolve(row.rehearsal, results=command.results))
    return _put(transaction, evolve(row, opening=ready))


def renew(transaction: Transaction, command: commands.RenewOpening) -> Effects:
    """Keep a copy open for another `OPEN_MS`."""
    view = transaction.view
    return _put(transaction, _renewed(view, _open_restore(view, command.id)))


def close(transaction: Transaction, command: commands.CloseRestore) -> Effects:
    """Let the leader remove the trials and the staged data."""
    row = _open_restore(transaction.view, command.id)
    has_lapsed = row.opening is not None and row.opening.until_ms < transaction.view.clock_ms
    failure = "" if row.is_opened and not (row.rehearsal and has_lapsed) else CANCELLED
    for result in row.rehearsal.results if row.rehearsal else ():
        failure = failure or result.failure[:MAX_MESSAGE]
    if row.preview:
        failure = command.reason[:MAX_MESSAGE]
    return _put(transaction, evolve(row, phase=RestorePhase.CLEANING, failure=failure))


def advance_restore(transaction: Transaction, command: commands.AdvanceRestore) -> Effects:
    """Take a restore to its next phase."""
    view, phase = transaction.view, command.phase
    row = view.restores.get(command.id)
    if row is None or row.attempt != command.attempt:
        raise Conflict(f"attempt {command.attempt} of restore {command.id:.100} is outdated")
    if phase is RestorePhase.FETCHING and row.phase.is_open:
        return _put(transaction, evolve(row, phase=phase, attempt=row.attempt + 1))
    transfer = view.volume_transfers.get(row.staging)
    if _PHASES.index(phase) <= _PHASES.index(row.phase) or (transfer and transfer.phase.is_open):
        raise Conflict(f"the restore of {row.title} is {row.phase.value}")
    if phase is RestorePhase.SWAPPING:
        _swap(transaction, row)
    elif phase in (RestorePhase.LEFT, RestorePhase.OVER):
        row = evolve(row, ended_at_ms=row.ended_at_ms or view.clock_ms)
        for slot in row.trials:
            transaction.drop_row(Table.HELD_VOLUMES, f"{trial_name(slot, row.id)}.1")
        if row.opening and row.rehearsal:  # the specs are large, and the row stays listed
            bare = evolve(row.rehearsal, specs=())
            row = evolve(row, opening=evolve(row.opening, rehearsal=bare))
    failure = row.failure or command.failure[:MAX_MESSAGE]
    return _put(transaction, evolve(row, phase=phase, failure=failure))


def _swap(transaction: Transaction, row: Restore) -> None:
    """Begin the transfer. A volume group whose primary is lost ends, and is formed anew later."""
    view = transaction.view
    check_target(view, row)
    if row.replaces is not None:
        names = {name for group in view.volume_sets.values() for name in _of(group.volumes, row)}
        for ended in without_volumes(view, row.replaces, names, deletes=False, force=True):
            put_group(transaction, ended)
    transfer = VolumeTransfer(
        id=row.staging,
        kind=TransferKind.RESTORE,
        names=row.names,
        source=row.node_id,
        target=row.node_id,
        replaces=row.replaces,
        folders=row.folders,
        retains=True,
        paths=row.paths,
    )
    transfers.add(transaction, transfer)


def _of(volumes: frozenset[str], row: Restore) -> frozenset[str]:
    """Return all volumes of a group if the restore has one of them."""
    return frozenset() if volumes.isdisjoint(row.names) else volumes


def _put(transaction: Transaction, row: Restore) -> Effects:
    old = transaction.view.restores.get(row.id)
    if old is not None and old.preview and not (old.is_over or row.phase.is_open):
        row = previews.taken_apart(transaction, row)
        if row.is_over:
            previews.forget(transaction, row)
    transaction.put_row(Table.RESTORES, row.id, row)
    return ()
