"""Make the rows of `image ls`, and find what `image rm` means. Pure."""

import re

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.errors import Invalid, NotFound
from meshswarm.features.images.holders import Holders
from meshswarm.formats.wording import age
from meshswarm.model.image import Image, ImageName, familiar, short
from meshswarm.model.image_messages import megabytes
from meshswarm.store.lookups.images import naming_of, pinned_digests, users_of
from meshswarm.store.lookups.names import meant
from meshswarm.store.topics.images import RemoveImage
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


def removal(view: View, text: str, stack: str) -> RemoveImage:
    """Return the command that removes a name, or the image whose digest begins with `text`."""
    names = [one for image in view.images.values() for one in image.names if one.is_current]
    stacks = sorted(one.stack for one in names if one.name == familiar(text))
    if stack in stacks:
        return RemoveImage(name=text, stack=stack)
    if len(stacks) == 1 and not stack:
        return RemoveImage(name=text, stack=stacks[0])
    if stacks:
        owners = ", ".join(f"stack {one}" if one else "all stacks" for one in stacks)
        raise NotFound(
            f"image {text} was pushed for {owners}",
            hint=None if stack else f"meshswarm image rm {text} --stack {stacks[0]}",
        )
    digits = text.removeprefix("sha256:")
    found = [one for one in view.images if one.startswith(f"sha256:{digits}")]
    if not found or not re.fullmatch("[0-9a-f]{4,}", digits):
        hint = meant(text, {one.name for one in names}, "meshswarm image ls")
        raise NotFound(f"the cluster has no image {text!r}", hint=hint)
    if len(found) > 1:
        raise Invalid(f"{len(found)} digests begin with {text}", hint="give more of the digest")
    return RemoveImage(name=found[0], stack=stack if view.images[found[0]].manifest.files else "")
