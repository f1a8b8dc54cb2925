"""Choose what `prune` removes from a node, and describe it. Pure."""

from collections.abc import Iterator, Sequence

from attrs import frozen

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.formats.wording import listed, size
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.model.node import Node
from meshswarm.store.lookups.disks import Needs, held_on
from meshswarm.store.view import View

UNUSED, REMOVED, KEPT, FAILED = "unused", "removed", "kept", "failed"

ONLY_COPY = "no registry is known to have it"


@frozen(kw_only=True)
class Finding:
    """Something that nobody uses, and what becomes of it."""

    node: Node
    item: Item | None
    """None for the build cache, and for the spare layers with the cluster's outdated images."""
    size_bytes: int | None
    effect: str = UNUSED
    message: str = ""
    cache: str = "images of the cluster"
    """The name of a finding without an item."""

    def row(self) -> Row:
        """Return the finding as JSON has it."""
        return {
            "node": self.node.name,
            "kind": self.item.kind.value if self.item else "cache",
            "name": self.item.title if self.item else self.cache,
            "size_bytes": self.size_bytes,
            "effect": self.effect,
            "message": self.message,
        }


def unused(
    view: View,
    needs: Needs,
    node: Node,
    items: Sequence[Item],
    *,
    local_images: bool,
    named_volumes: bool,
) -> Iterator[Finding]:
    """Yield the node's items that nobody uses, in the order of their removal."""
    free = [item for item in items if not needs.of(node.id, item)]
    ended = {item.id for item in free if item.kind is ItemKind.CONTAINER}
    for item in sorted(free, key=lambda item: (list(ItemKind).index(item.kind), item.title)):
        is_held = any(holder.task_id not in ended for holder in item.holders)
        if is_held or item.is_cluster_image:
            continue
        if item.kind is not ItemKind.VOLUME or item.is_own or held_on(view, node.id, item.id):
            effect, message = _verdict(item, local_images=local_images, named_volumes=named_volumes)
            is_offered = item.kind is ItemKind.VOLUME and effect == UNUSED
            if is_offered and (stacks := needs.stacks_with(item.id)):
                message += f", which a rollback of stack {listed(stacks, ' or ')} would use"
            yield Finding(
                node=node, item=item, size_bytes=item.size_bytes, effect=effect, message=message
            )


def _verdict(item: Item, *, local_images: bool, named_volumes: bool) -> tuple[str, str]:
    match item.kind:
        case ItemKind.CONTAINER:
            return UNUSED, "with its logs"
        case ItemKind.IMAGE if item.is_pulled:
            return UNUSED, ""
        case ItemKind.IMAGE if local_images:
            return UNUSED, f"{ONLY_COPY}: this may be the last copy"
        case ItemKind.IMAGE:
            return KEPT, f"{ONLY_COPY}; --local-images removes it"
        case ItemKind.VOLUME if not item.is_own:
            return KEPT, "it lacks the cluster's labels; `volume rm` removes it"
        case ItemKind.VOLUME if not item.is_local:
            return KEPT, "it has a driver or options; `volume rm` removes it"
        case ItemKind.VOLUME if not (item.slot or named_volumes):
            return KEPT, "it is a named volume; --all or `volume rm` removes it"
        case ItemKind.VOLUME:
            return UNUSED, "with its data"


def size_cell(row: Row) -> str:
    """Return a row's size for people; empty if it is unknown."""
    return "" if row["size_bytes"] is None else size(row["size_bytes"])


def listing(findings: Sequence[Finding]) -> Listing:
    """List the findings node by node."""
    return Listing(
        columns=(
            Column("NODE", "node", is_kept=True),
            Column("KIND", "kind"),
            Column("NAME", "name", is_kept=True),
            Column("SIZE", size_cell),
            Column("EFFECT", "effect", is_kept=True),
            Column("MESSAGE", "message", is_note=True),
        ),
        rows=[finding.row() for finding in sorted(findings, key=lambda finding: finding.node.name)],
    )
