"""Carry out commands about the cluster's images."""

import re
from collections import Counter
from collections.abc import Callable
from typing import Any

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.image import (
    DIGEST,
    OWN_REGISTRY,
    Image,
    ImageName,
    familiar,
    repository_of,
    short,
)
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.images import (
    image_named,
    irreplaceable,
    mounts_of,
    pinned_digests,
    present_specs,
    users_of,
)
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.images import NameImage, PutImage, RemoveImage
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_IMAGES = 1_000
"""How many images the cluster may have. Further pushes are refused."""

MAX_LAYERS = 256
"""How many layers an image may have. Engines allow fewer."""

MAX_NAMES = 100
"""How many names an image has at most. A further name takes the place of the oldest one."""

KEPT_UNUSED = 10
"""How many images of one repository are kept although no service, job or rollback needs them."""

KEPT_OF_REMOVED = 50
"""How many images are kept that deploys have built for services which no longer exist."""

GRACE_MS = 6 * 3_600_000
"""How long an image without a name is kept, so that its push or deploy can end."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/-]{0,383}")
Handler = Callable[[Transaction, Any], Effects]


def check_name(name: str) -> None:
    """Raise `Invalid` unless an image can be pushed under this name."""
    if not _NAME.fullmatch(name) or name.startswith(("sha256:", f"{OWN_REGISTRY}/")):
        raise Invalid(
            f"cannot push an image under the name {name!r:.100}",
            hint="give it a name such as app:1 with `docker tag`",
        )


def put_image(transaction: Transaction, command: PutImage) -> Effects:
    """Write an image's row, and delete those of outdated images."""
    view, manifest = transaction.view, command.manifest
    if len(manifest.layers) > MAX_LAYERS:
        raise Invalid(f"the image has {len(manifest.layers)} layers; the limit is {MAX_LAYERS}")
    are_valid = all(DIGEST.fullmatch(blob.digest) and blob.size >= 0 for blob in manifest.blobs())
    if not are_valid or not re.fullmatch(r"\w{0,32}/\w{0,32}", manifest.platform):
        raise Invalid("the image's manifest has an invalid digest, size or platform")
    digest, outdated = manifest.digest, _outdated(view)
    if command.limits_builds:
        outdated = sorted({*outdated, *_of_removed(view)[KEPT_OF_REMOVED:]})
    if digest not in view.images and len(view.images) - len(outdated) >= MAX_IMAGES:
        message = f"the cluster has {MAX_IMAGES} images, its limit"
        raise Invalid(message, hint="meshswarm image ls, then meshswarm image rm IMAGE")
    row = view.images.get(digest) or Image(digest=digest, manifest=manifest)
    nodes = tuple(
        node_id for node_id in dict.fromkeys((*command.nodes, *row.nodes)) if node_id in view.nodes
    )
    for old in outdated:
        if old != digest:
            transaction.drop_row(Table.IMAGES, old)
    row = evolve(row, nodes=nodes, pushed_at_ms=view.clock_ms, is_discarded=False)
    transaction.put_row(Table.IMAGES, digest, row)
    return ()


def _outdated(view: View) -> list[str]:
    """Return the unused images that have no name, or many newer ones in their repository."""
    pinned, newer, outdated = pinned_digests(view), Counter[tuple[str, str]](), []
    for image in sorted(
        view.images.values(), key=lambda image: (-image.pushed_at_ms, image.digest)
    ):
        if image.digest in pinned:
            continue
        current = [name for name in image.names if name.is_current]
        # Images that lost their name count apart, so that they never push out a named one.
        series = {(repository_of(name.name), name.stack) for name in current}
        series = series or {(name.name, name.stack) for name in image.names}
        newer.update(series)
        is_surplus = bool(series) and all(newer[key] > KEPT_UNUSED for key in series)
        if is_surplus or (not current and view.clock_ms - image.pushed_at_ms > GRACE_MS):
            outdated.append(image.digest)
    return outdated


def _of_removed(view: View) -> list[str]:
    """Return the builds in repositories that no spec uses, newest first. `up` can repeat them."""
    needed = (name for image in irreplaceable(view) for name in image.names)
    used = {(repository_of(name.name), name.stack) for name in needed}
    return [
        image.digest
        for image in sorted(
            view.images.values(), key=lambda image: (-image.pushed_at_ms, image.digest)
        )
        if image.names and view.clock_ms - image.pushed_at_ms > GRACE_MS
        if all(x.sources and (repository_of(x.name), x.stack) not in used for x in image.names)
    ]


def name_image(transaction: Transaction, command: NameImage) -> Effects:
    """Move a name to an image."""
    view, name, stack = transaction.view, familiar(command.name), command.stack
    check_name(name)
    row = view.images.get(command.digest)
    if row is None or row.manifest.files is not None:
        raise NotFound(f"there is no image {short(command.digest)}", hint="push it again")
    names = [named for named in row.names if (named.name, named.stack) != (name, stack)]
    if len(names) >= MAX_NAMES:
        oldest = next((named for named in names if stack in ("", named.stack)), None)
        if oldest is None:
            raise Invalid(f"image {short(row.digest)} has {MAX_NAMES} names, its limit")
        names.remove(oldest)
    before = _holder(view, name, stack)
    if before is not None and before is not row:
        transaction.put_row(Table.IMAGES, before.digest, _without(before, name, stack))
    source_id = command.source_id if DIGEST.fullmatch(command.source_id) else ""
    sources = command.sources if DIGEST.fullmatch(command.sources) else ""
    names.append(
        ImageName(
            name=name, stack=stack, source_id=source_id, pushed_at=view.index, sources=sources
        )
    )
    transaction.put_row(Table.IMAGES, row.digest, evolve(row, names=tuple(names)))
    return ((name, "created" if before is None else "unchanged" if before is row else "updated"),)


def with_names(roll_back: Handler) -> Handler:
    """Let a rollback also move the names of images back, if its command has `with_names` set.

    Otherwise the stack's next deploy would run the rejected build again.
    """

    def handler(transaction: Transaction, command: Any) -> Effects:
        if not (command.with_names and transaction.view.images):
            return roll_back(transaction, command)
        left = {
            service.name: service.task.image_digest for service in present_specs(transaction.view)
        }
        effects = roll_back(transaction, command)
        for spec in sorted(present_specs(transaction.view), key=lambda spec: spec.name):
            if left.get(spec.name) != spec.task.image_digest:
                _take_name_back(transaction, spec, left.get(spec.name))
        return effects

    return handler


def _take_name_back(transaction: Transaction, spec: ServiceSpec, rejected: str | None) -> None:
    name, stack = familiar(spec.task.image or ""), spec.stack
    row = image_named(transaction.view, name, stack)
    if not stack or "@" in name or row is None or row.digest != rejected:
        return  # a name stays if it means a newer build by now
    if (back := transaction.view.images.get(spec.task.image_digest)) is not None:
        had = next(
            (named for named in reversed(back.names) if named.name == name), ImageName(name=name)
        )
        command = NameImage(digest=back.digest, name=name, stack=stack, sources=had.sources)
        name_image(transaction, evolve(command, source_id=had.source_id))
    while back is None and (row := image_named(transaction.view, name, stack)):
        names = tuple(
            evolve(named, rejected_by=(*named.rejected_by, stack)) if named.name == name else named
            for named in _without(row, name, stack).names
        )
        transaction.put_row(Table.IMAGES, row.digest, evolve(row, names=names))


def remove_image(transaction: Transaction, command: RemoveImage) -> Effects:
    """Remove names of an image, and its row if nothing needs it."""
    view, name, stack = transaction.view, familiar(command.name), command.stack
    row = view.images.get(name)
    if row and row.manifest.files and stack in ("", row.manifest.files.stack):
        return _discard(transaction, row, force=command.force)
    if not stack and (row := view.images.get(name)) is not None:
        row = evolve(row, names=tuple(evolve(named, is_current=False) for named in row.names))
    elif (row := _holder(view, name, stack)) is not None:
        row = _without(row, name, stack)
    else:
        raise NotFound(f"the cluster has no image {name!r:.100}", hint="meshswarm image ls")
    is_named = any(named.is_current for named in row.names)
    users = [] if is_named else users_of(view, row.digest)
    if users and not command.force:
        raise Conflict(
            f"image {name} is used by {', '.join(users)}",
            hint="give them another image; or `--force` removes the name, and they keep running",
        )
    if is_named or row.digest in pinned_digests(view):
        transaction.put_row(Table.IMAGES, row.digest, row)
        purpose = ", ".join(users) or "rollbacks"
        return ((name, "untagged" if is_named else f"untagged, and kept for {purpose}"),)
    transaction.drop_row(Table.IMAGES, row.digest)
    return ((name, "removed"),)


def _discard(transaction: Transaction, row: Image, *, force: bool) -> Effects:
    """Give up the copy of a project's path. While a spec names it, the row stays and says so."""
    view = transaction.view
    mounts = mounts_of(view, row.digest)
    if any(mount.kind is MountKind.PROJECT for mount in mounts):
        users = ", ".join(users_of(view, row.digest)) or "a rollback"
        raise Conflict(f"{row.title} is mounted by {users}", hint="it goes with its last user")
    filled = {name for held in view.held_volumes.values() for name in places_of(held)}
    if not force and any(mount.source not in filled for mount in mounts):
        raise Conflict(
            f"no task has started on the volume of {row.title} yet",
            hint="wait until the service runs; with `--force` it starts without these files",
        )
    if mounts:
        transaction.put_row(Table.IMAGES, row.digest, evolve(row, nodes=(), is_discarded=True))
    else:
        transaction.drop_row(Table.IMAGES, row.digest)
    return ((row.title, "removed"),)


def _holder(view: View, name: str, stack: str) -> Image | None:
    for image in view.images.values():
        if any(
            other.is_current and (other.name, other.stack) == (name, stack) for other in image.names
        ):
            return image
    return None


def _without(image: Image, name: str, stack: str) -> Image:
    names = (
        evolve(other, is_current=False) if (other.name, other.stack) == (name, stack) else other
        for other in image.names
    )
    return evolve(image, names=tuple(names))
