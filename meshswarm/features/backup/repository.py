"""Open a restic repository, write and list a cluster's snapshots, and give agents orders for it."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

from attrs import evolve

from meshswarm.errors import Conflict, Denied, NotFound, Unavailable
from meshswarm.features.backup.decide.addresses import shown
from meshswarm.features.backup.decide.snapshots import (
    MARK,
    Listing,
    RepositorySnapshot,
    snapshot_of,
    tag_of,
)
from meshswarm.features.backup.restic import Restic, output_of, parsed
from meshswarm.formats import codec
from meshswarm.formats.linux_calls import in_memory
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.requests import in_parts, whole_of
from meshswarm.model.backup import Part, Restore
from meshswarm.model.backup_messages import Opened, ReadOrder
from meshswarm.model.host_data import literal

STATE_FILE, ARCHIVE_FILE = "cluster.backup", "volume.tar"
"""The only files in the snapshot of the state, and in that of a volume that the engine read."""

ANSWER_S = 40.0
"""How long the storage may take to answer the first request."""

MAX_LOCKS = 100


async def identify(restic: Restic) -> str:
    """Return the id of the repository. This shows that restic, the storage and the login work."""
    await restic.version()
    try:
        async with asyncio.timeout(ANSWER_S):
            return str((await restic.read("cat", "config"))["id"])
    except TimeoutError:
        why = restic.last_words or f"there was no answer within {ANSWER_S:g} s"
        raise Conflict(f"cannot open {shown(restic.repository.url)}: {why}") from None


async def open_for(restic: Restic, series: str) -> Opened:
    """Open or create the repository with the user's passphrase, and give it a key for the nodes.

    :raises Conflict: if the repository has the backups of another cluster.
    """
    url, is_new = shown(restic.repository.url), False
    try:
        repository_id = await identify(restic)
    except NotFound:
        await restic.output("init")
        repository_id, is_new = await identify(restic), True
    if not is_new and any(snapshot.series != series for snapshot in await snapshots(restic)):
        raise Conflict(
            f"{url} has the backups of another cluster",
            hint="choose another folder or bucket; to bring that cluster back, run "
            "`meshswarm backup restore --cluster REPOSITORY` on empty hosts",
        )
    password = await asyncio.to_thread(_for_nodes, restic.repository.password, repository_id)
    access = evolve(restic.repository, password=password, known_hosts=restic.known_hosts)
    nodes, keys = Restic(access, restic.folder), list[dict[str, str]]()
    with suppress(Denied):
        keys = [] if is_new else await nodes.read("key", "list")
    if not keys:
        with in_memory(password) as file:
            await restic.output("key", "add", f"--new-password-file={file}", f"--user={MARK}")
        keys = await nodes.read("key", "list")
    access = evolve(access, key_hint=next(key["id"] for key in keys if key["current"]))
    return Opened(repository=access, repository_id=repository_id, is_new=is_new)


def _for_nodes(passphrase: bytes, repository_id: str) -> bytes:
    """Return the nodes' password. It is derived, so that enabling again adds no further key."""
    salt = repository_id.encode()
    return hashlib.scrypt(passphrase, salt=salt, n=1 << 16, r=8, p=1, maxmem=1 << 27).hex().encode()


async def snapshots(restic: Restic, *tags: str, superseded: int = 0) -> list[RepositorySnapshot]:
    """Return the snapshots that clusters have made with all of these tags, the oldest first.

    Of the superseded batches of WAL, the result has at most `superseded`.
    """
    listing = Listing(superseded)
    arguments = ("snapshots", f"--tag={','.join((MARK, *tags))}")
    await restic.read_each(
        lambda found: listing.add(snapshot_of(found["id"], found["tags"], found["time"])),
        *arguments,
    )
    return listing.snapshots


def require_outside(restic: Restic, path: Path) -> None:
    """Refuse a path whose backup would save the repository, and whose restore would replace it."""
    url = restic.repository.url.removeprefix("local:")
    if url.startswith("/") and Path(url).resolve().is_relative_to(path.resolve()):
        raise Conflict(
            f"{path} contains the repository {url}",
            hint="move the repository, or exclude this path from backups",
        )


async def save_path(
    restic: Restic,
    part: Part,
    tags: Sequence[str],
    path: Path,
    skipped: Sequence[str] = (),
    *,
    reads_all: bool = False,
) -> Part:
    """Make a snapshot whose only entry is this file or folder, with its owner and mode.

    The `skipped` folders in it are saved without their content. With `reads_all`, restic does not
    trust the times of files, which can miss a write during an earlier pass.
    """
    await asyncio.to_thread(require_outside, restic, path)
    without = await asyncio.to_thread(_exclusions, path, skipped)
    arguments = (*_saving(part, tags), *without, *["--force"] * reads_all, "--", path.name)
    return _saved(part, await restic.output(*arguments, cwd=path.parent))


def _exclusions(path: Path, skipped: Sequence[str]) -> list[str]:
    places = (path.resolve() / pattern for pattern in skipped)
    return [f"--exclude={literal(place)}{'/*' if place.is_dir() else ''}" for place in places]


async def save_stream(
    restic: Restic, part: Part, tags: Sequence[str], name: str, pieces: AsyncIterable[bytes]
) -> Part:
    """Make a snapshot of one file. If the pieces end with an error, no snapshot is made."""
    arguments = (*_saving(part, tags), "--stdin", f"--stdin-filename={name}")
    async with restic.running(*arguments, has_input=True) as process:
        assert process.stdin is not None
        async for piece in pieces:
            try:
                process.stdin.write(piece)
                await process.stdin.drain()
            except ConnectionError:  # restic has failed, and says why
                break
        process.stdin.close()
        output = await output_of(process)
    return _saved(part, output)


def _saving(part: Part, tags: Sequence[str]) -> tuple[str, ...]:
    marks = (f"--tag={tag}" for tag in (*tags, tag_of(part)))
    return ("backup", "--json", "--quiet", f"--host={part.node or MARK}", *marks)


def _saved(part: Part, output: bytes) -> Part:
    lines = (line for line in output.splitlines() if b'"message_type":"summary"' in line)
    summary = parsed(next(lines, b""))
    return evolve(
        part,
        snapshot=summary["snapshot_id"],
        size_bytes=summary["total_bytes_processed"],
        added_bytes=part.added_bytes + summary["data_added"],
    )


async def locks(restic: Restic) -> list[str]:
    """Return the ids of the repository's locks."""
    return (await restic.output("--no-lock", "--quiet", "list", "locks")).decode().split()


async def break_locks(restic: Restic, dead_hosts: Collection[str]) -> None:
    """Remove the locks if these hosts hold all of them. restic cannot remove single ones."""
    found = await locks(restic)
    if not 0 < len(found) <= MAX_LOCKS:
        return
    holders = {(await restic.read("cat", "lock", lock))["hostname"] for lock in found}
    if holders.issubset(dead_hosts):
        await restic.output("unlock", "--remove-all")


# --- orders to an agent about the repository or a copy --------------------------------------------


async def ordered(link: NodeLink, method: str, order: object) -> bytes:
    """Return the encoded result. The agent stops working if the caller is cancelled or dies."""
    async with link.stream(method, None, in_parts(codec.encode(order))) as chunks:
        async for chunk in chunks:
            return whole_of(chunk)
    raise Unavailable("the node stopped without a result")


async def archive_from(
    link: NodeLink, method: str, row: Restore, name: str
) -> AsyncGenerator[bytes]:
    """Yield the tar archive of one part of a restore. Raises `Unavailable` if it is cut off."""
    length, announced = 0, None
    async with link.stream(method, codec.unstructure(ReadOrder(restore=row, name=name))) as chunks:
        async for chunk in chunks:
            if (announced := chunk.body) is None:
                length += len(piece := whole_of(chunk))
                yield piece
    if announced != length:
        raise Unavailable(f"the node has not sent all of {name}", hint="try again")
