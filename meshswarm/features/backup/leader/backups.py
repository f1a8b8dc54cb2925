"""Make one backup: first the data, then the images, and last the state, which lists the others.

Each finished part is in the log, so a new leader makes only the remaining ones.
"""

import asyncio
import io
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.backup import repository
from meshswarm.features.backup.decide import orders
from meshswarm.features.backup.decide.snapshots import achieved, clutter, judged, tags_for, tidying
from meshswarm.features.backup.file import BackupWriter
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.features.backup.leader.key_process import derive_keys
from meshswarm.features.backup.leader.session import LONGEST_S, Session
from meshswarm.features.backup.leader.source import contents_of
from meshswarm.features.backup.restic import Restic
from meshswarm.formats import codec
from meshswarm.formats.wording import seconds
from meshswarm.ids import NodeId
from meshswarm.model.backup import Backup, Part, PartKind
from meshswarm.model.backup_messages import SAVE, UNLOCK, SaveOrder
from meshswarm.store.lookups.backups import Data, find_plan, restores_under_way
from meshswarm.store.lookups.images import irreplaceable
from meshswarm.store.lookups.volume_transfers import is_lost
from meshswarm.store.topics.backups import EndBackup, ForgetBackups, RecordPart
from meshswarm.store.view_encoding import view_slices

log = logging.getLogger("meshswarm.backups")

PAUSES_S = (1.0, 2.0, 4.0, 8.0, 15.0, 30.0)
"""The pauses between attempts that meet a passing obstacle, such as a node that restarts."""

SHIP_S = 60.0
"""How long the removal of old backups waits for shipments of WAL."""

FORGET_AT_ONCE = 1_000

MAX_SUPERSEDED = 50_000
"""How many superseded batches of WAL one tidying removes. The next one continues."""


async def back_up(session: Session, backup: Backup) -> None:
    """Make the missing parts of the backup, remove old backups, and record the end."""
    run, end = _Run(session, backup), EndBackup(id=backup.id)
    try:
        async with asyncio.timeout(LONGEST_S):
            await run.open()
            await run.save()
            end = evolve(end, untidy=await run.tidy())
    except TimeoutError:
        end = evolve(end, failure=f"it took more than {seconds(LONGEST_S)}")
    except Unavailable:
        raise
    except MeshswarmError as error:
        end = evolve(end, failure=error.sentence)
    await session.propose(end)


class _Run:
    """One leader's work on a backup."""

    def __init__(self, session: Session, backup: Backup) -> None:
        self._session, self._backup, self._plan = session, backup, find_plan(session.view)
        self._credentials = session.credentials
        self._restic = Restic(self._credentials.repository, session.folder)
        self._tags = tags_for(self._plan, backup)
        self._blank = SaveOrder(repository=self._restic.repository, tags=self._tags, parts=())
        self._is_last_attempt = False
        self._unnamed = {
            order.parts: (on, order)
            for on, order in orders.unnamed_orders(session.view, self._blank)
        }
        self._refusal: MeshswarmError | None = None

    async def open(self) -> None:
        """Check that the repository is still the same, and clear the locks of dead runs."""
        if await repository.identify(self._restic) != self._plan.repository_id:
            raise Conflict(
                f"{self._plan.repository} is another repository than the one that was enabled",
                hint="to use it: meshswarm backup enable REPOSITORY",
            )
        await self._unlock()

    async def _unlock(self) -> None:
        """Let each node remove the locks of its dead processes, and break those of lost nodes."""
        if not await repository.locks(self._restic):
            return
        view = self._session.view
        up = [node for node in view.servers() if not is_lost(view, node.id)]
        for node in up:
            try:
                await self._session.order(node.id, UNLOCK, self._restic.repository)
            except MeshswarmError as error:  # a lock that remains is named by the next command
                log.warning("%s cannot remove its old locks: %s", node.name, error.message)
        hosts = {node.description.hostname for node in view.nodes.values()}
        with suppress(Conflict):  # a lock has gone meanwhile, so its holder lives
            await repository.break_locks(self._restic, hosts - {n.description.hostname for n in up})

    async def save(self) -> None:
        """Make all parts. Nodes work side by side, each on one group of its data at a time."""
        for pause_s in (0.0, *PAUSES_S):
            by_node = await self._missing()
            if self._refusal or not (by_node or self._unnamed or self._images()):
                break
            self._is_last_attempt = pause_s == PAUSES_S[-1]
            await asyncio.sleep(pause_s)
            async with asyncio.TaskGroup() as group:
                for groups in by_node.values():
                    group.create_task(self._save_groups(groups), name="backup of a node")
            for node_id, order in list(self._unnamed.values()):
                await self._order(node_id, order)
            await self._save_images()
        await self._save_state()
        if self._refusal is not None:
            raise self._refusal

    def _has(self, part: Part) -> bool:
        row = self._session.view.backups.get(self._backup.id, self._backup)
        return any(other.key == part.key for other in row.parts)

    async def _missing(self) -> dict[NodeId | None, list[list[Data]]]:
        found: dict[NodeId | None, list[list[Data]]] = {}
        view = self._session.view
        for group in await asyncio.to_thread(orders.to_save, view):
            if left := [data for data in group if not self._has(orders.part_of(data))]:
                # The volumes of a group must come from one snapshot, also after an interruption.
                volume_groups = {
                    key for data in left for key in orders.volume_groups_with(view, data)
                }
                left = [
                    x
                    for x in group
                    if x in left or volume_groups & {*orders.volume_groups_with(view, x)}
                ]
                found.setdefault(left[0].node_id, []).append(left)
        return found

    def _images(self) -> tuple[str, ...]:
        is_done = self._has(_part(PartKind.IMAGES))
        return () if is_done else tuple(image.digest for image in irreplaceable(self._session.view))

    async def _save_groups(self, groups: Sequence[Sequence[Data]]) -> None:
        for group in groups:
            view, found = self._session.view, dict[NodeId, SaveOrder]()
            for data in group:
                try:
                    node_id = orders.reader_of(view, data)
                    order = found.get(node_id, self._blank)
                    found[node_id] = orders.with_data(view, order, data, node_id)
                except MeshswarmError as error:
                    await self._fail([orders.part_of(data)], error)
            for node_id, order in found.items():
                await self._order(node_id, order)

    async def _save_images(self) -> None:
        order = evolve(self._blank, parts=(_part(PartKind.IMAGES),), images=self._images())
        if order.images and (nodes := orders.image_nodes(self._session.view)):
            await self._order(nodes[0], order)
        elif order.images:
            await self._fail(order.parts, Unavailable("no node with an engine is up"))

    async def _order(self, node_id: NodeId, order: SaveOrder) -> None:
        try:
            answer = await self._session.order(node_id, SAVE, order)
        except MeshswarmError as error:
            await self._fail(order.parts, error)
        else:
            self._unnamed.pop(order.parts, None)
            await self._record(codec.decode(answer, list[Part], lenient=True))

    async def _fail(self, parts: Sequence[Part], error: MeshswarmError) -> None:
        if self._is_last_attempt or not isinstance(error, Unavailable):
            self._unnamed.pop(tuple(parts), None)
            await self._record([evolve(part, failure=error.sentence) for part in parts])

    async def _record(self, parts: Sequence[Part]) -> None:
        try:
            for part in (judged(self._session.view, self._backup, part) for part in parts):
                await self._session.propose(RecordPart(backup=self._backup.id, part=part))
        except MeshswarmError as error:  # `save` raises it once all nodes have ended
            self._refusal = error

    async def _save_state(self) -> None:
        part, name = _part(PartKind.STATE), repository.STATE_FILE
        try:
            part = await repository.save_stream(self._restic, part, self._tags, name, self._state())
        except Unavailable:
            raise
        except MeshswarmError as error:
            part = evolve(part, failure=error.sentence)
        await self._record([part])

    async def _state(self) -> AsyncIterator[bytes]:
        """Yield the file that `cluster backup` would write with the user's passphrase."""
        manager, secret = (
            self._session.manager,
            BackupSecret.passphrase(self._credentials.passphrase),
        )
        lock, keys = await derive_keys(secret)
        view, me, file = await manager.proposals.read(), manager.identity, io.BytesIO()
        copies = manager.encryption.copies_for(keys.public, view)
        contents = contents_of(view, me.cluster_id, me.cluster_name, me.name, copies)
        writer = BackupWriter(file, lock, keys, contents)
        for piece in view_slices(view):
            writer.add(piece)
            await manager.driver.feed.turns.next()
        writer.end()
        yield file.getvalue()

    async def tidy(self) -> str:
        """Remove the backups that have expired. Return why that failed; "" if it did not."""
        session, restic = self._session, self._restic
        try:
            async with session.pruning:
                with suppress(TimeoutError):  # then restic names the lock that is in its way
                    async with asyncio.timeout(SHIP_S):
                        await session.until(lambda _: not session.shipments)
                listed = await repository.snapshots(restic, superseded=MAX_SUPERSEDED)
                if not all(row.is_opened for row in restores_under_way(session.view)):
                    return ""  # the next backup tidies up
                view, complaint = session.view, ""
                work = done = await asyncio.to_thread(tidying, view, listed)
                if work.snapshots:
                    await self._unlock()
                    complaint = await self._forget(work.snapshots)
                    listed = await repository.snapshots(restic, superseded=MAX_SUPERSEDED)
                    done = achieved(view, work, listed)
                if done.backups or done.lost:
                    await session.propose(ForgetBackups(ids=done.backups, lost=done.lost))
                if done.snapshots:
                    await restic.output("prune", "--quiet")
        except Unavailable:
            raise
        except MeshswarmError as error:
            return error.sentence
        if done.snapshots != work.snapshots:
            return complaint or "restic has not deleted their snapshots, and gives no reason"
        return "" if self._plan.keep else await asyncio.to_thread(clutter, listed)

    async def _forget(self, snapshots: Sequence[str]) -> str:
        """Ask restic to delete these snapshots, and return its complaint.

        restic 0.17 and 0.18 exit with 0 even if the storage refuses, so only a new list tells.
        """
        complaint = ""
        for at in range(0, len(snapshots), FORGET_AT_ONCE):
            try:
                await self._restic.output("forget", *snapshots[at : at + FORGET_AT_ONCE])
            except Conflict as error:
                return error.sentence
            complaint = complaint or self._restic.last_words
        return complaint


def _part(kind: PartKind) -> Part:
    return Part(kind=kind, name=kind.value)
