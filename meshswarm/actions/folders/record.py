"""Keep the sent versions of a folder in configs, which last as long as the folder's volume.

They belong to no revision of the stack, so neither `down` nor a rollback changes them.
"""

import asyncio
import itertools

from attrs import evolve, frozen

from meshswarm.actions.files import row_of
from meshswarm.client import Client
from meshswarm.compose.convert.files import MAX_BYTES
from meshswarm.errors import Conflict
from meshswarm.features.project_folders.decide import SentFolder
from meshswarm.features.project_folders.messages import VOLUME, packed, unpacked
from meshswarm.ids import Version
from meshswarm.model.file import OWNER_LABEL, PATH_LABEL, Config, FileKind
from meshswarm.model.image import ProjectPath
from meshswarm.store.commands import PutConfig, RemoveConfig
from meshswarm.store.lookups.images import present_specs
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table

PIECES_LABEL = "io.meshswarm.pieces"
"""The label of a record's first config with the endings of the further ones."""

MAX_PIECES = 8
"""How many configs a record may take. The oldest versions and copies are forgotten to fit."""

_PIECE_BYTES = MAX_BYTES[FileKind.CONFIG]


@frozen(kw_only=True)
class Stored:
    """A record as it was read. `sent` is None if the cluster has none."""

    sent: SentFolder | None = None
    version: Version = Version(0)
    endings: tuple[str, ...] = ()


def _name(volume: str, ending: str = "") -> str:
    return f"{volume}.sent{ending}"


async def _config(client: Client, name: str) -> Config | None:
    row = await row_of(client, FileKind.CONFIG, name)
    return row if isinstance(row, Config) else None


async def read_record(client: Client, volume: str) -> Stored:
    """Return the record of a folder's volume."""
    if (head := await _config(client, _name(volume))) is None:
        return Stored()
    endings = tuple(head.labels.get(PIECES_LABEL, "").split())
    rows = [head, *[await _config(client, _name(volume, ending)) for ending in endings]]
    pieces = [row.data for row in rows if row is not None]
    if len(pieces) < len(rows):
        raise Conflict(
            f"a part of the config {head.name} is missing",
            hint=f"deploy again; if that fails too, run `meshswarm config rm {head.name}`",
        )
    sent = await asyncio.to_thread(unpacked, pieces, SentFolder)
    return Stored(sent=sent, version=head.version, endings=endings)


async def write_record(
    client: Client, volume: str, folder: ProjectPath, sent: SentFolder, present: Stored
) -> None:
    """Replace the record in one step. Raises `Conflict` if another deploy has changed it."""
    data = await asyncio.to_thread(_fitted, sent)
    first, *more = (data[at : at + _PIECE_BYTES] for at in range(0, len(data), _PIECE_BYTES))
    free = (f"{n}" for n in itertools.count(1) if f"{n}" not in present.endings)
    further = dict(zip(free, more, strict=False))
    labels = {OWNER_LABEL: folder.stack, PATH_LABEL: folder.path}
    for ending, piece in further.items():
        await client.propose(PutConfig(name=_name(volume, ending), data=piece, labels=labels))
    labels = {**labels, PIECES_LABEL: " ".join(further)}
    await client.propose(
        PutConfig(name=_name(volume), data=first, labels=labels, version=present.version)
    )
    for ending in present.endings:
        await client.propose(RemoveConfig(name=_name(volume, ending)))


def _fitted(sent: SentFolder) -> bytes:
    while len(data := packed(sent)) > MAX_PIECES * _PIECE_BYTES:
        if len(sent.versions) <= 1 and len(sent.copies) <= 1:
            raise Conflict(
                f"the list of the folder's files takes more than {MAX_PIECES} configs",
                hint="mount the folder with `:ro`, or put its files into the image",
            )
        if len(sent.versions) > max(1, len(sent.copies)):
            sent = evolve(sent, versions=sent.versions[1:])
        else:
            sent = evolve(sent, copies=sent.copies[1:])
    return data


async def drop_record(client: Client, volume: str) -> None:
    """Delete the record of a removed volume, unless a service or another node still has it."""
    if not VOLUME.fullmatch(volume) or (head := await _config(client, _name(volume))) is None:
        return
    view = await client.read(Table.HELD_VOLUMES, Table.SERVICES, Table.JOBS, Table.RUNS)
    mounted = (mount.source for spec in present_specs(view) for mount in spec.task.mounts)
    if volume not in mounted and not any(
        volume in places_of(x) for x in view.held_volumes.values()
    ):
        for ending in ("", *head.labels.get(PIECES_LABEL, "").split()):
            await client.propose(RemoveConfig(name=_name(volume, ending)))
