"""Make the rows of `image ls`, and find what `image rm` means. Pure."""

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.features.images.holders import Holders
from meshswarm.formats.wording import age
from meshswarm.model.image import Image, ImageName, short
from meshswarm.model.image_messages import megabytes
from meshswarm.store.lookups.images import naming_of, pinned_digests, users_of
from meshswarm.store.view import View


def images(view: View, now_ms: int, holders: Holders | None = None) -> Listing:
    """List each present name, and each image without one. The latest push comes first."""
    pinned = pinned_digests(view)
    rows = [
        image_row(view, image, name, is_pinned=image.digest in pinned, holders=holders)
        for image in sorted(view.images.values(), key=lambda one: (-one.pushed_at_ms, one.digest))
        for name in _shown(image)
    ]
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("DIGEST", lambda row: short(str(row["digest"])), is_kept=True),
            Column("STATE", "state"),
            Column("SIZE", lambda row: megabytes(int(str(row["size_bytes"])))),
            Column("PUSHED", lambda row: age(int(str(row["pushed_at_ms"])), now_ms)),
            Column("USED BY", "used_by"),
            Column("STACK", "stack", is_wide=not any(row["stack"] for row in rows)),
            Column("PLATFORM", "platform", is_wide=True),
            Column("PUSHED TO", "nodes", is_wide=True),
            Column("HELD BY", "held_by", is_wide=True),
        ),
        rows=rows,
        name_key="reference",
        if_empty="no images yet; `meshswarm image push IMAGE` sends one to the nodes",
    )


def _shown(image: Image) -> list[ImageName]:
    if (files := image.manifest.files) is not None:
        name = ImageName(name=str(files), stack=files.stack, is_current=False)
        return [] if image.is_discarded else [name]
    current = [one for one in image.names if one.is_current]
    return current or list(image.names[-1:]) or [ImageName(name="", is_current=False)]


def image_row(
    view: View, image: Image, name: ImageName, *, is_pinned: bool, holders: Holders | None = None
) -> Row:
    """Return the row of an image under one name. Its keys are the JSON contract."""
    earlier = "earlier" if is_pinned else "unused" if name.name else "incomplete"
    if image.manifest.files is not None and is_pinned:
        earlier = "files"
    state = "current" if name.is_current else earlier
    held_by = holders.names[image.digest] if holders else []
    if holders and not held_by and (name.is_current or is_pinned):
        state = "missing" if holders.is_complete else "unknown"
    return {
        "name": name.name or None,
        "digest": image.digest,
        "reference": name.name if name.is_current else image.digest,
        "state": state,
        "stack": name.stack or None,
        "platform": image.manifest.platform,
        "size_bytes": image.manifest.size,
        "layers": len(image.manifest.layers),
        "pushed_at_ms": image.pushed_at_ms,
        "used_by": users_of(view, image.digest) if is_pinned else [],
        "nodes": [view.nodes[one].name for one in image.nodes if one in view.nodes],
        "held_by": held_by,
    }


def overruled(view: View, name: str, digest: str) -> list[str]:
    """Return the stacks whose own image under a name gives way to a push of `digest` for all."""
    others = (image for image in view.images.values() if image.digest != digest)
    names = (one for image in others for one in image.names if one.stack)
    return sorted(one.stack for one in names if one == naming_of(view, name, one.stack))
