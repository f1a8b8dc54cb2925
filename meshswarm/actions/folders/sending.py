"""Send the edits of writable folders to their volumes, as a part of a release.

The tasks' specs name the version of each folder. So an edit replaces the tasks, as it does with a
read-only folder, and the task of an earlier revision makes its node take the edit back.
"""

import asyncio
import os
import secrets
import stat
from collections.abc import AsyncIterator, Generator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path

from attrs import evolve

from meshswarm.actions.events import Tell, info, warning
from meshswarm.actions.folders.comparing import MAX_NAMED, WORK_S, FolderEdits, NodeEdits
from meshswarm.actions.folders.record import write_record
from meshswarm.actions.stacks.folder_volumes import present_specs
from meshswarm.actions.stacks.spec_changes import SpecChange
from meshswarm.client import Client
from meshswarm.compose.convert.shared_namespaces import replaced, with_services
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.project_folders.messages import (
    APPLY,
    RETURN,
    UPLOAD,
    Asked,
    Change,
    Step,
    packed,
)
from meshswarm.features.project_folders.reading import open_plain
from meshswarm.features.project_folders.states import FOLDER, LINK, is_file
from meshswarm.formats import codec
from meshswarm.formats.wording import count, listed
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import SENT_LABEL
from meshswarm.store.view import Table

PIECE_BYTES = 4 << 20
"""The size of one call with contents."""

UPLOAD_S = 300.0
"""How long such a call may take."""


def with_versions(stack: StackSpec, loaded: Loaded, folders: Sequence[FolderEdits]) -> StackSpec:
    """Return the stack whose tasks name the present version of each folder. Pure."""

    def versioned(spec: ServiceSpec) -> ServiceSpec:
        for edits in folders:
            if edits.is_known and spec.name in edits.users:
                spec = _with_version(spec, loaded, edits)
        return spec

    return with_services(stack, versioned)


def _with_version(spec: ServiceSpec, loaded: Loaded, edits: FolderEdits) -> ServiceSpec:
    """Return the spec with the mark, and with a small folder's new files for further volumes."""
    key, mark, labels = SENT_LABEL + edits.volume, edits.sent.mark, dict(spec.task.labels)
    if labels.pop(key, "") == mark:
        return spec
    spec = evolve(spec, task=evolve(spec.task, labels=labels | ({key: mark} if mark else {})))
    whole = (use for use in loaded.folders if use.is_written and use.path == edits.folder.path)
    seed, stored = next((use.files for use in whole), ()), {file.name for file in loaded.files}
    # The next deploy sorts the files like this too. Another order would replace the tasks again.
    targets = next((use.targets for use in loaded.folders if use.service == spec.name), ())
    for mount in spec.task.mounts if seed and seed[0].source in stored else ():
        if mount.source == edits.volume and not mount.content:
            files = [evolve(use, target=mount.target) for use in seed]
            spec = replaced(spec, mount.target, targets, [mount], files)
    return spec


def planned_changes(folders: Sequence[FolderEdits]) -> dict[str, tuple[SpecChange, ...]]:
    """Return the files that each service and job gets. Pure."""
    found: dict[str, tuple[SpecChange, ...]] = {}
    for edits in folders:
        lines = [
            SpecChange(
                field=f"{_kind_of(change)} {edits.shown(change.path)}", verb=_verb_of(change)
            )
            for change in edits.changes
        ]
        if (more := len(lines) - MAX_NAMED) > 0:
            rest = f"{count(more, 'more file')} in {edits.folder.path}"
            lines[MAX_NAMED:] = [SpecChange(field=rest, verb="changed")]
        for name in edits.users if lines else ():
            found[name] = (*found.get(name, ()), *lines)
    return found


def _kind_of(change: Change) -> str:
    return "folder" if (change.want or change.have) == FOLDER else "file"


def _verb_of(change: Change) -> str:
    return "removed" if not change.want else "changed" if change.have else "added"


async def send_edits(
    client: Client, loaded: Loaded, folders: Sequence[FolderEdits], tell: Tell
) -> None:
    """Store the records of the folders, and change their volumes."""
    for edits in folders:
        await _send(client, Path(loaded.directory, edits.folder.path), edits)
        if files := [f"{edits.shown(x.path)} ({_verb_of(x)})" for x in edits.changes]:
            tell(info(f"sent edits: {listed(files, most=5)}"))


@asynccontextmanager
async def edits_sent(
    client: Client, loaded: Loaded, folders: Sequence[FolderEdits], tell: Tell
) -> AsyncIterator[None]:
    """Change the volumes before the block proposes the stack. Undo that if it is refused."""
    try:
        await send_edits(client, loaded, folders, tell)
        yield
    except MeshswarmError:
        await take_back(client, folders, tell)
        raise


async def _send(client: Client, top: Path, edits: FolderEdits) -> None:
    """Store the record and change the volumes, in an order that the next deploy can complete.

    A mark needs its version in the record. A volume without a mark counts as having the latest.
    """
    for node in edits.nodes:
        if node.mark is None and node.merge.changes:
            await _apply(client, top, edits, node)
    if edits.sent != edits.stored.sent:
        await write_record(client, edits.volume, edits.folder, edits.sent, edits.stored)
    for node in edits.nodes:
        if node.mark not in (None, edits.sent.mark):
            await _apply(client, top, edits, node)


async def _apply(client: Client, top: Path, edits: FolderEdits, node: NodeEdits) -> None:
    link = await client.reach(node.node.id)
    asked = Asked(volume=edits.volume, upload=secrets.token_hex(8))
    try:
        changes = await asyncio.to_thread(lambda: [_described(top, x) for x in node.merge.changes])
        with closing(_contents(top, changes)) as pieces:
            while piece := await asyncio.to_thread(next, pieces, b""):
                await link.call(UPLOAD, codec.unstructure(asked), (piece,), timeout_s=UPLOAD_S)
                asked = evolve(asked, offset=asked.offset + len(piece))
    except OSError as error:
        raise Conflict(f"{edits.folder} cannot be read: {error}", hint="deploy again") from error
    step = Step(
        before=node.mark or "", after=edits.sent.mark, changes=tuple(changes), services=edits.users
    )
    await link.call(APPLY, codec.unstructure(asked), (packed(step),), timeout_s=WORK_S)


def _described(top: Path, change: Change) -> Change:
    """Return the change with the size, mode and owner that the path has here."""
    if not change.want:
        return change
    found = (top / change.path).lstat()
    return evolve(
        change,
        size=found.st_size if is_file(change.want) else 0,
        leads_to=os.readlink(top / change.path) if change.want.startswith(LINK) else "",
        mode=stat.S_IMODE(found.st_mode),
        uid=found.st_uid,
        gid=found.st_gid,
    )


def _contents(top: Path, changes: Sequence[Change]) -> Generator[bytes]:
    """Yield the bytes of all files. The node notices a file that has changed meanwhile."""
    waiting = bytearray()
    for change in (change for change in changes if change.size):
        with open_plain(top / change.path) as file:
            left = change.size
            while left and (part := file.read(min(left, PIECE_BYTES - len(waiting)))):
                left -= len(part)
                waiting += part
                if len(waiting) == PIECE_BYTES:
                    yield bytes(waiting)
                    waiting.clear()
    yield bytes(waiting)


async def take_back(client: Client, folders: Sequence[FolderEdits], tell: Tell) -> None:
    """Give the volumes the versions that their services have after a refusal or a rollback.

    A node does so by itself when such a task starts, but the old tasks may never have stopped.
    """
    for edits in folders:
        for node in (node for node in edits.nodes if node.merge.changes):
            try:
                why = "" if await _is_back(client, edits, node) else "it cannot undo them"
            except MeshswarmError as error:
                why = error.message
            if why:
                tell(warning(f"{node.node.name} may still have the edits in {edits.folder}: {why}"))


async def _is_back(client: Client, edits: FolderEdits, node: NodeEdits) -> bool:
    specs = present_specs(await client.read(Table.SERVICES, Table.JOBS), edits.folder.stack)
    marks = (
        x.task.labels.get(SENT_LABEL + edits.volume, "") for x in specs if x.name in edits.users
    )
    asked = Asked(volume=edits.volume, mark=next(marks, node.mark or ""))
    link = await client.reach(node.node.id)
    return bool((await link.call(RETURN, codec.unstructure(asked), timeout_s=WORK_S)).body)
