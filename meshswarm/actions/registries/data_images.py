"""Keep the image of a service with data, since a newer one may convert that data.

The whole tag is kept within the stack, so that a worker or migration never gets other code than
the service whose data it shares.
"""

from collections.abc import Iterable
from pathlib import Path

from attrs import frozen

from meshswarm.actions.user_folders import notes_in, put_note, state_home
from meshswarm.model.image import familiar
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

TABLES = (Table.NODES, Table.SERVICES, Table.IMAGES, Table.HELD_VOLUMES, Table.STACK_REVISIONS)


@frozen(kw_only=True)
class KeptImage:
    """A tag that has moved, which a deploy does not follow."""

    image: str

    def __str__(self) -> str:
        return (
            f"{self.image} has moved, but a service with data keeps its image; "
            "to update it, run `meshswarm pull` and deploy again"
        )


def kept_digest(view: View, spec: ServiceSpec) -> str | None:
    """Return the digest that data holds the spec's tag at, or the one pulled by this user since.

    Return None if no data holds the tag, and "" if its service has run without a digest.
    """
    digest = _digest_with_data(view, spec)
    return None if digest is None else notes_in(_record()).get(_key(view, spec, digest), digest)


def note_pulls(view: View, specs: Iterable[ServiceSpec]) -> None:
    """Let this user's next deploy run the digests of these specs. Raises `OSError`."""
    for spec in specs:
        if (digest := _digest_with_data(view, spec)) is not None and spec.task.image_digest:
            put_note(_record(), _key(view, spec, digest), spec.task.image_digest)


def _digest_with_data(view: View, spec: ServiceSpec) -> str | None:
    stack, tag = spec.stack or "", familiar(spec.task.image or "")
    held = [row for row in view.held_volumes.values() if places_of(row) or row.unnamed_of]
    # Data outlasts its service, so the last revision and the last start of a database count too.
    images = {
        row.service: (row.database.image, row.database.image_digest)
        for row in held
        if row.database and row.service == spec.name
    }
    former = [service for row in revisions_of(view, stack)[-1:] for service in row.spec.services]
    present = [row.spec for row in view.services_of(stack) if not row.spec.task.is_one_off]
    images |= {x.name: (x.task.image or "", x.task.image_digest) for x in (*former, *present)}
    digests = {
        name: digest
        for name, (image, digest) in images.items()
        if familiar(image) == tag and digest not in view.images
    }
    with_data = {row.service for row in held}
    with_data |= {x.name for x in present if x.task.image_digest and _writes_to_a_mount(x)}
    holders = sorted(with_data & digests.keys())
    return digests.get(spec.name, digests[holders[0]]) if holders else None


def _writes_to_a_mount(spec: ServiceSpec) -> bool:
    lasting = (MountKind.VOLUME, MountKind.BIND)
    return any(mount.kind in lasting and not mount.read_only for mount in spec.task.mounts)


def _key(view: View, spec: ServiceSpec, digest: str) -> str:
    """Return the key of a pull. It holds in one cluster, until the service has another image."""
    return f"{min(view.nodes, default='')} {spec.stack} {familiar(spec.task.image or '')} {digest}"


def _record() -> Path:
    return state_home() / "pulled-images.json"
