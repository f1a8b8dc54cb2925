"""Find the spec with which a copy is opened: the image, configs and secrets of the copy's time."""

from attrs import asdict, evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.backup.decide.trials import revision_at
from meshswarm.features.backup.leader.saved_service import SavedService, saved_service
from meshswarm.features.backup.leader.session import Session
from meshswarm.ids import Version
from meshswarm.model.backup import TRIAL, Restore, trial_files
from meshswarm.model.file import FileKind, KeptFile
from meshswarm.model.service import ServiceSpec
from meshswarm.store.commands import PutConfig, PutSecret, RemoveConfig, RemoveSecret
from meshswarm.store.lookups.backups import spec_named, time_of_copy


async def spec_for(session: Session, row: Restore, name: str) -> tuple[ServiceSpec, str]:
    """Return the service's spec for an opening, and a remark if today's spec must be used."""
    assert row.opening is not None, "other trials show that the present spec works"
    view, why = session.view, "the cluster no longer has the release of that time"
    at_ms = time_of_copy(view, row)
    if spec := revision_at(view, name, at_ms):
        return spec, ""
    try:
        saved = None if row.origin else await saved_service(session, row.backup, name)
    except Unavailable:
        raise
    except MeshswarmError as error:
        saved, why = None, f"the saved state cannot be read ({error.message})"
    if saved and row.opening.stack in ("", saved.spec.stack or row.opening.stack):
        images = (view.images.get(digest) for digest in saved.digests)
        if all(image and not image.is_discarded for image in images):
            return await _with_files(session, row, saved), ""
        why = "the cluster no longer has the build of that time"
    if (present := spec_named(view, name)) is None:
        raise Conflict(f"{name} was removed, and {why}", hint="deploy it again, or use --to FILE")
    return present, f"{why}, so the copy runs with today's image and secrets" if at_ms else ""


async def _with_files(session: Session, row: Restore, saved: SavedService) -> ServiceSpec:
    """Store the saved configs and secrets under names of the trial."""
    task, encryption, uses = saved.spec.task, session.manager.encryption, []
    for number, (use, (data, key_id)) in enumerate(zip(task.files, saved.contents, strict=True)):
        name, labels = f"{trial_files(row)}{number}", {TRIAL: row.id}
        if use.kind is FileKind.CONFIG:
            await session.propose(PutConfig(name=name, data=data, labels=labels))
        else:
            old = KeptFile(
                kind=use.kind,
                name=use.source,
                data=data,
                key_id=key_id,
                digest=b"",
                version=use.version,
            )
            new = await encryption.seal(name, encryption.opened(old))
            await session.propose(PutSecret(name=name, labels=labels, **asdict(new)))
        uses.append(evolve(use, source=name, version=Version(0)))
    return evolve(saved.spec, task=evolve(task, files=tuple(uses)))


async def remove_files(session: Session, row: Restore) -> None:
    """Remove the configs and secrets that were stored for the restore's trial."""
    view = session.view
    for rows, removal in ((view.configs, RemoveConfig), (view.secrets, RemoveSecret)):
        own = [other for other in rows if other.startswith(trial_files(row))]
        for name in (address for address in own if rows[address].labels.get(TRIAL) == row.id):
            await session.propose(removal(name=name))
