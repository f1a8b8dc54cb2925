"""After each log entry, update the outcome and the drift of the stacks that follow git.

No handler has to know about this, so a change by any command or front end is noticed.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.model.git import CLUSTER, Commit, Drift, GitStack, SyncOutcome
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision, stack_revision_key
from meshswarm.store.handlers.git.drift import changed_parts, differences, parts_of
from meshswarm.store.handlers.git.stored_files import taken_back, with_replaced
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_DRIFT = 100
"""How many changed parts of a stack are named."""


def track_stacks(transaction: Transaction, before: View) -> None:
    """Update the rows of the stacks that the entry has changed. `before` is the earlier state."""
    view = transaction.view
    for name in sorted(view.git_stacks.keys() & set(_changed_stacks(transaction, before))):
        old = view.git_stacks[name]
        own = ("", view.git_sources[old.source].client)
        user = "" if transaction.by in own or transaction.by in view.node_ids else transaction.by
        row = with_replaced(before, view, old, is_by_source=transaction.by == own[1])
        if row.outcome is not SyncOutcome.PENDING:  # the child of a former leader was late
            row = taken_back(transaction, row)
        row = _with_outcome(view, row)
        row = evolve(row, drift=_drift(before, view, row, user))
        if not row.drift:
            row = evolve(row, held_by="")
        elif user and _is_rollback(before, view, name):
            row = evolve(row, held_by=user)
            if row.mending and row.outcome is SyncOutcome.PENDING:
                row = evolve(row, outcome=SyncOutcome.SUPERSEDED, reason=f"{user} rolled back")
        if row.outcome is not old.outcome:
            row = evolve(row, since_ms=view.clock_ms)
        if row != old:
            transaction.put_row(Table.GIT_STACKS, name, row)


def _changed_stacks(transaction: Transaction, before: View) -> Iterator[str]:
    view = transaction.view
    for table, key in transaction.touched:
        if table in (Table.STACKS, Table.STACK_REVISIONS):
            yield key.partition("/")[0]
        elif table in (Table.SERVICES, Table.JOBS):
            row = getattr(view, table.value).get(key) or getattr(before, table.value).get(key)
            yield (row and row.spec.stack) or ""
        elif table in (Table.CONFIGS, Table.SECRETS):
            stacks = filter(None, map(view.stacks.get, view.git_stacks))
            yield from (one.name for one in stacks if key in getattr(one, table.value))


def _revision(view: View, stack: str, number: int) -> StackRevision | None:
    return view.stack_revisions.get(stack_revision_key(stack, number))


def _with_outcome(view: View, row: GitStack) -> GitStack:
    latest = latest_revision(view, row.name)
    row = evolve(row, applied=latest.origin if latest else Commit())
    if latest is None:  # a stack that is deployed anew counts its revisions from 1
        if row.outcome is SyncOutcome.DEPLOYING:
            row = evolve(row, outcome=SyncOutcome.SUPERSEDED, reason="the stack was removed")
        return evolve(row, revision=0, baseline=0, overridden=None)
    baseline = _revision(view, row.name, row.baseline)
    if baseline is not None and baseline.outcome is RevisionOutcome.ROLLED_BACK:
        was, row = row.overridden, evolve(row, baseline=baseline.number + 1)
        if was and was.fallback == baseline.fallback and _revision(view, row.name, was.baseline):
            row = evolve(row, baseline=was.baseline, deployed=was.deployed)
            row = evolve(row, drift=was.drift, held_by=was.held_by)
    if (made := _revision(view, row.name, row.revision)) is None:
        return row
    why = made.reason
    if made.outcome is RevisionOutcome.FAILED and made.no_fallback:
        why += f"\nthe stack was not rolled back: {made.no_fallback}"
    return evolve(row, outcome=SyncOutcome(made.outcome.value), reason=why)


def _drift(before: View, view: View, row: GitStack, user: str) -> dict[str, Drift]:
    """Return the parts that differ from the baseline because of a user, now or earlier.

    Autoscaling is no drift, nor is the rollback of a failed commit. But if the cluster reverts a
    user's update to a version that is not the commit's, that is drift too.
    """
    is_settled = row.outcome is SyncOutcome.SUCCEEDED
    if not (user or row.drift or is_settled):
        return {}
    if (baseline := _revision(view, row.name, row.baseline)) is None:
        had, has = parts_of(before, row.name), parts_of(view, row.name)
        was_applied = row.drift or before.git_stacks.get(row.name, row).baseline
        if not (user and was_applied and had != has):
            return dict(row.drift)
        what = "deployed by hand" if has else "removed"
        return {f"stack {row.name}": Drift(what=what, by=user, at_ms=view.clock_ms)}
    found, changed = {}, changed_parts(before, view, baseline)
    for part, what in sorted(differences(view, baseline))[:MAX_DRIFT]:
        if user and part in changed:
            found[part] = Drift(what=what, by=user, at_ms=view.clock_ms)
        elif part in row.drift:
            found[part] = evolve(row.drift[part], what=what)
        elif is_settled and part in changed and what.startswith("changed "):
            found[part] = Drift(what=what, by=CLUSTER, at_ms=view.clock_ms)
    return found


def _is_rollback(before: View, view: View, stack: str) -> bool:
    """Return whether the entry has taken the stack, or one of its services, to an old revision."""
    latest = latest_revision(view, stack)
    if latest is not None and latest.restores and latest.key not in before.stack_revisions:
        return True
    return any(
        rollout.phase.goes_back and before.services.get(one.id, one).revision != one.revision
        for one in view.services_of(stack)
        if (rollout := view.rollouts.get(one.id)) is not None
    )
