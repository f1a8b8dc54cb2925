"""Warn of changed files that a service will not get, because its volume is already filled."""

from collections.abc import Iterator, Sequence

from meshswarm.actions.events import Tell, warning
from meshswarm.actions.files import row_of
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.model.config import PATH_LABEL, Config
from meshswarm.model.file import FileForm, FileKind, FileUse
from meshswarm.model.service import ServiceSpec


async def warn_of_kept_files(
    client: Client, loaded: Loaded, services: Sequence[ServiceSpec], tell: Tell
) -> None:
    """Warn of each changed folder whose volume was filled by an earlier deploy.

    Call this before the new files are stored. `services` are those that the deploy proposes.
    """
    contents = {one.name: one for one in loaded.files if one.kind is FileKind.CONFIG}
    for service in services:
        warned: set[str] = set()
        for use in _filled(service):
            content = contents.get(use.source)
            if content is None or use.target in warned:
                continue
            stored = await row_of(client, FileKind.CONFIG, use.source)
            if not isinstance(stored, Config):
                continue
            if stored.version == use.version and stored.data == content.data:
                continue
            warned.add(use.target)
            path = content.labels.get(PATH_LABEL, use.source)
            text = (
                f"{service.name} does not get the changes in {path}: {use.target} is a volume, "
                "which was filled once. Write `:ro` behind the mount if the service only reads it, "
                f"or copy them: `meshswarm cp {path}/FILE {service.name}:{use.target}`"
            )
            tell(warning(text))


def _filled(service: ServiceSpec) -> Iterator[FileUse]:
    """Yield the files with which an earlier deploy has filled the service's volumes.

    Leave out volumes that the service only reads: another service has them too and may write them.
    """
    files = service.task.files
    volumes = {use.target for use in files if use.form is FileForm.SEED}
    volumes -= {mount.target for mount in service.task.mounts if mount.read_only}
    return (use for use in files if use.target in volumes and use.version)
