"""Find the previews among the openings, and the nodes that can have a clone."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.model.access import Access
from meshswarm.model.backup import Restore
from meshswarm.model.node import Node
from meshswarm.model.preview import Preview
from meshswarm.store.view import View


def previews_in(view: View) -> Iterator[tuple[Restore, Preview]]:
    """Yield the previews that are not over, the oldest first. A row's title is its stack."""
    rows = (row for row in view.restores.values() if not row.is_over)
    for row in sorted(rows, key=lambda row: (row.started_at_ms, row.id)):
        if row.preview is not None:
            yield row, row.preview


def preview_named(view: View, stack: str | None) -> Restore | None:
    """Return the opening of the preview with this name, even if it is being removed."""
    return next((row for row, _ in previews_in(view) if row.title == stack), None)


def with_previews(view: View, access: Access) -> Access:
    """Return the access with the present previews of its pattern among its stacks.

    The pattern stays, since an access without stacks has all. No command may use it as a name.
    """
    if access.previews is None or not access.stacks:
        return access
    own = (row.title for row, preview in previews_in(view) if preview.is_under(access.previews))
    return evolve(access, stacks=tuple(dict.fromkeys((*access.stacks, *own))))


def check_clone_node(node: Node) -> None:
    """Raise `Conflict` if a copy of a stack could harm production on this node."""
    if not node.is_wired:
        raise Conflict(f"{node.name} is outside the overlay, so the copy could reach its host")
    if low := node.description.low_volume_pool or node.description.low_disk:
        raise Conflict(f"{node.name} is low on disk space", details=[low])
    if node.description.ran_out_of_memory:
        raise Conflict(f"{node.name} has recently run out of memory")
