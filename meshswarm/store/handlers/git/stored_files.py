"""Take back the configs and secrets that a git source has stored for a commit that never ran.

A deploy stores them before it changes the stack. Running services keep the old contents, but the
next run of a job would get the new ones.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.model.file import FileKind, pin_key
from meshswarm.model.git import GitStack
from meshswarm.store.handlers.stack_revisions import restore_file
from meshswarm.store.lookups.stack_revisions import content_digest, kept_file
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View


def with_replaced(before: View, view: View, row: GitStack, *, is_by_source: bool) -> GitStack:
    """Add to `replaced` the files that the source overwrote, and drop those that others changed."""
    replaced = dict(row.replaced)
    for kind, name in _own_files(view, row.name):
        if (old := before.file(kind, name)) is not None and old != view.file(kind, name):
            if is_by_source:
                replaced.setdefault(pin_key(kind, name), content_digest(kind, old))
            else:
                replaced.pop(pin_key(kind, name), None)
    return evolve(row, replaced=replaced)


def taken_back(transaction: Transaction, row: GitStack) -> GitStack:
    """Restore each file in `replaced` whose old content a revision has, and empty `replaced`."""
    view = transaction.view
    for kind, name in _own_files(view, row.name) if row.replaced else ():
        file = kept_file(view, kind, name, row.replaced.get(pin_key(kind, name)))
        if file is not None and (content := view.content(file.use)) is not None:
            restore_file(transaction, file, content)
    return evolve(row, replaced={})


def _own_files(view: View, stack: str) -> Iterator[tuple[FileKind, str]]:
    if (row := view.stacks.get(stack)) is not None:
        yield from ((FileKind.CONFIG, name) for name in row.configs)
        yield from ((FileKind.SECRET, name) for name in row.secrets)
