"""Look up git sources and their stacks."""

from meshswarm.errors import Conflict, NotFound
from meshswarm.model.git import Folder, GitSource, GitStack, SyncOutcome
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.view import Table, View

TABLES = (Table.GIT_SOURCES, Table.GIT_STACKS, Table.BACKUP_PLANS)
"""The tables that these functions read."""


def find_source(view: View, name: str) -> GitSource:
    """Return the source with this name. Raises `NotFound`."""
    if (source := view.git_sources.get(name)) is None:
        raise NotFound(f"there is no git source {name!r}", hint="meshswarm git ls")
    return source


def stacks_of(view: View, source: GitSource) -> list[GitStack]:
    """Return the source's stacks, in the order of its folders."""
    return [view.git_stacks[folder.stack] for folder in folders_of(view, source)]


def folders_of(view: View, source: GitSource) -> list[Folder]:
    """Return the source's folders, without those whose stacks are hidden from a limited key."""
    return [folder for folder in source.spec.folders if folder.stack in view.git_stacks]


def is_followed(view: View, source: GitSource) -> bool:
    """Return whether the leader acts for the source. A restored cluster on hold follows none."""
    parent = view.git_sources.get(source.spec.branch_of, source)
    return not (source.is_paused or parent.is_paused or is_held(view))


def is_mended(view: View, stack: GitStack) -> bool:
    """Return whether the leader undoes changes by hand in this stack.

    After a bad commit it does not: the repository then describes nothing that works.
    """
    source = view.git_sources[stack.source]
    is_good = stack.outcome in (SyncOutcome.SUCCEEDED, SyncOutcome.SUPERSEDED)
    return source.spec.mends and is_followed(view, source) and is_good and not stack.held_by


def due_stack(view: View, stack: str, attempt: int) -> GitStack:
    """Return the stack's row. Raises `Conflict` unless this attempt may still change the stack."""
    row = view.git_stacks.get(stack)
    if row is not None and (row.attempt, row.outcome) == (attempt, SyncOutcome.PENDING):
        source = view.git_sources[row.source]
        if source.is_read and stack not in source.unread and is_followed(view, source):
            return row
    raise Conflict(f"this commit is no longer due for stack {stack}", hint="meshswarm git ls")
