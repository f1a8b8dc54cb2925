"""Implement `Servers`: join the folders of streamed groups with the servers that run on them."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import cast

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby.agent.pools.interface import Contents, LivePool
from meshswarm.features.standby.agent.pools.retained import retained_of
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.examination import examine
from meshswarm.features.standby.agent.postgres.folders import Folders, GroupFolder
from meshswarm.features.standby.agent.postgres.follower import CopyServer
from meshswarm.features.standby.agent.postgres.primary import TaskServer
from meshswarm.features.standby.agent.wiring import as_failure, labels_of
from meshswarm.features.standby.launch import launch_of
from meshswarm.formats import codec
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.postgres import EXAMINE, Examination
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Reason
from meshswarm.model.volume_group import (
    KEPT_PREFIX,
    RETAINED_PREFIX,
    PoolFacts,
    TakeoverKind,
    VolumeGroup,
)
from meshswarm.model.volume_group_messages import RetainedData
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

TEND_S = 2.0

SPARE_BYTES = 1 << 30
"""Spare old data stays only while this much, and its own size, fit before the disk is low."""

STAGED_S = 3_600.0
"""How long a replayed snapshot is kept for the rollback that needs it."""


class PostgresServers:
    """A node's `Servers`. `volumes` is any pool that can ask the engine about its volumes."""

    facts = PoolFacts()

    def __init__(
        self, agent: Agent, containers: Containers, pool: Folders, volumes: LivePool
    ) -> None:
        self._agent, self.containers, self.pool, self._volumes = agent, containers, pool, volumes
        self._do = self.containers.calls.finish
        self.spare: Callable[[], Collection[tuple[str, int]]] = tuple
        """Returns the groups and epochs whose old data has no commit that the live data lacks."""
        self._primaries: dict[str, TaskServer] = {}
        self._followers: dict[str, CopyServer] = {}
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    def primary(self, group_id: str) -> TaskServer:
        """Return the server of a volume group that this node owns."""
        if group_id not in self._primaries:
            live = self.pool.folder(group_id, "live")
            self._primaries[group_id] = TaskServer(self._agent, self.containers, live)
        return self._primaries[group_id]

    def follower(self, group_id: str) -> CopyServer:
        """Return the server of a volume group whose standby this node is."""
        if group_id not in self._followers:
            me = self._agent.identity.node_id
            self._followers[group_id] = CopyServer(me, self.containers, self.pool, group_id)
        return self._followers[group_id]

    async def _forget_primary(self, group_id: str) -> None:
        if (primary := self._primaries.pop(group_id, None)) is not None:
            await primary.close()

    async def run(self) -> None:
        """Finish what an earlier process has left, and watch the disk, until cancelled."""
        pool, is_swept = self.pool, False
        try:
            while True:
                await asyncio.sleep(TEND_S)
                try:
                    async with pool.used():
                        if self._primaries or self._followers or pool.health.condition():
                            await pool.tend()
                        await self._give_way()
                        if not is_swept:
                            await self.containers.sweep()
                            for path in await self._do(lambda: list(pool.root.glob("trash-*"))):
                                await pool.discard(path)
                            is_swept = True
                        while pool.half_deleted:
                            await pool.discard(pool.half_deleted.pop())
                except MeshswarmError as error:  # the node's conditions say that
                    log.debug("%s", error.message)
        finally:
            for group_id in list(self._primaries):
                await self._forget_primary(group_id)
            self.containers.engine.close()

    async def _give_way(self) -> None:
        """Delete spare old data if the disk could not take another copy of it."""

        def in_the_way(group_id: str, epoch: int) -> Path | None:
            retained = retained_of(folder := self.pool.root / "asides", group_id, epoch)
            if retained is None or self.pool.spare_bytes() >= max(
                SPARE_BYTES, retained.size_bytes or 0
            ):
                return None
            path = folder / retained.id
            return None if GroupFolder(path).data().stranger() else path

        for key in self.spare():
            if (path := await self._do(in_the_way, *key)) is not None and key in self.spare():
                log.info("old data without new commits gives way folder=%s", path.name)
                await self.pool.discard(path)

    async def contents(self, group_id: str) -> Contents:
        """Return the node's data of a volume group."""
        live, copy = (self.pool.folder(group_id, name) for name in ("live", "copy"))

        def look() -> Contents:
            names = {copy.text("name"), *(x.name for x in live.path.parent.glob(f"{KEPT_PREFIX}*"))}
            epoch = live.text("epoch")
            return Contents(epoch=int(epoch) if epoch else None, snapshots=frozenset(names - {""}))

        async with self.pool.used():
            return await self.containers.calls.run(look)

    async def begin(self, group_id: str, epoch: int, base: str | None) -> None:
        """Create the live data: empty, or from the copy, a replayed snapshot or retained data."""
        pool, copy = self.pool, self.pool.folder(group_id, "copy")
        await self._forget_primary(group_id)
        async with pool.used(creates=True):
            if base is not None and base == await self._do(copy.text, "name"):
                await self.follower(group_id).promote()
                source = copy
            else:
                source = await self._source(group_id, base)
                await self.follower(group_id).stop()
                await pool.give_up(copy)
            await pool.discard(source.path / "settings")
            await self._do(source.save, "epoch", str(epoch).encode())
            await self._do(source.move, pool.folder(group_id, "live").path)

    async def _source(self, group_id: str, base: str | None) -> GroupFolder:
        if base is None:
            await self._do((new := self.pool.folder(group_id, "new")).create)
            return new
        if not base.startswith(RETAINED_PREFIX):
            return self.pool.folder(group_id, base)
        epoch = int(base.removeprefix(RETAINED_PREFIX))
        if (retained := await self.retained(group_id, epoch)) is None:
            raise Conflict("the retained data is gone", hint="meshswarm backup ls")
        return GroupFolder(self.pool.root / "asides" / retained.id)

    async def retire(self, group_id: str, *, keeps: bool) -> None:
        """End the live data, and remove the engine's volume that shows it."""
        pool, live = self.pool, self.pool.folder(group_id, "live")
        async with self._locks[group_id], pool.used():
            await pool.hide(group_id)
            volumes = await self._do(live.volumes)
            if keeps and volumes:
                await pool.retain(live)
            else:
                await pool.discard(live.path)

    async def retained(self, group_id: str, epoch: int) -> RetainedData | None:
        """Return the retained data of this epoch; None if there is none."""
        async with self.pool.used():
            return await self._do(retained_of, self.pool.root / "asides", group_id, epoch)

    async def attach(self, group_id: str, volume: str, *, adopts: bool, must_exist: bool) -> None:
        """Let the engine's volume show its folder of the live data."""
        labels = {**labels_of(self._agent, volume), **self.containers.engine.own_labels}
        async with self._locks[group_id], self.pool.used():
            await self.pool.volume(group_id, volume).attach(
                labels, self.pool.require_space, adopts=adopts, must_exist=must_exist
            )

    async def release(self, group_id: str, volume: str, *, keeps: bool) -> None:
        """Take the volume out of the live data."""

        async def require(what: str, size_bytes: int) -> None:
            await self._agent.space.require(what, engine_bytes=size_bytes)

        async with self._locks[group_id], self.pool.used():
            await self.pool.volume(group_id, volume).release(require, keeps=keeps)

    async def hide(self, group_id: str, volume: str) -> None:
        """Remove the engine's volume if it points at the live folder, even a missing one."""
        async with self.pool.used():
            await self._do(self.pool.volume(group_id, volume).hide)

    async def check_absent(self, group_id: str, volumes: Collection[str]) -> None:
        """Raise `Conflict` if the engine has other data under one of these names."""
        await self._volumes.check_absent(group_id, volumes)

    async def check_unused(self, volumes: Collection[str]) -> None:
        """Raise `Unavailable` if a running container mounts one of these volumes."""
        await self._volumes.check_unused(volumes)

    async def delete(self, group_id: str, snapshots: Collection[str]) -> None:
        """Give up the node's copy, and delete the volume group's folder unless it has live data."""
        copy = self.pool.folder(group_id, "copy")
        async with self.pool.used():
            await self.follower(group_id).stop()
            await self.pool.give_up(copy)
            if (await self.contents(group_id)).epoch is None:
                await self.pool.discard(copy.path.parent)
        for known in (self._followers, self._locks):
            known.pop(group_id, None)

    async def tidy(self, row: VolumeGroup) -> None:
        """Delete unused snapshots, and all but the last old data of takeovers that lost nothing."""
        root, top = self.pool.root, self.pool.folder(row.id, "").path
        is_primary = row.primary == self._agent.identity.node_id and not row.is_ended
        moves = (switch for switch in row.history if switch.kind is not TakeoverKind.RESTORE)
        epochs = [switch.epoch for switch in moves if switch.lost_ms == 0]

        oldest_s = self._agent.session.clock.now_ms() / 1_000 - STAGED_S

        def unused() -> list[Path]:
            retained_data = [
                path for epoch in epochs for path in root.glob(f"asides/{row.id}.{epoch}.*")
            ]
            old = [
                retained
                for retained in retained_data[:-1]
                if not GroupFolder(retained).data().stranger()
            ]
            staged = top.glob(f"{KEPT_PREFIX}*")
            return [*old, *(path for path in staged if path.stat().st_ctime < oldest_s)]

        if not is_primary:
            await self._forget_primary(row.id)
        async with self.pool.used():
            if not is_primary:
                await self._do(self.pool.finish_replacing, row.id)
            # Release 0.6 has kept the WAL that it was sending in `wal`.
            rests = ("wal", "incoming") if is_primary else ("wal",)
            for path in [*await self._do(unused), *(top / name for name in rests)]:
                await self.pool.discard(path)


Rows = Callable[[], Mapping[str, VolumeGroup]]


def add_servers(agent: Agent, servers: PostgresServers, rows: Rows) -> None:
    """Let the agent run the servers, and start the tasks of streamed groups with their settings."""
    docker = cast(DockerRuntime, agent.runtimes[RuntimeKind.DOCKER])
    show_other = docker.volumes.show_group

    async def show(assignment: Assignment) -> None:
        row = rows().get(assignment.volume_group)
        if row is not None and row.policy.streams:
            with as_failure():
                for name in row.names:
                    await servers.attach(row.id, name, adopts=False, must_exist=True)
        elif show_other is not None:
            await show_other(assignment)

    async def leave() -> None:
        try:
            await servers.containers.sweep(lasting=True)
        except (RuntimeFailure, MeshswarmError) as error:
            log.warning("cannot remove the servers of standbys: %s", error.message)

    docker.volumes.show_group, docker.adjust = show, partial(_wrap, servers, rows)
    serve_call(agent.endpoint, EXAMINE, partial(_answer, servers))
    agent.symptoms.sources.append(servers.pool.health.condition)
    agent.parts["PostgreSQL"] = servers.run
    agent.before_removal.append(leave)


async def _wrap(servers: PostgresServers, rows: Rows, assignment: Assignment, config: Json) -> None:
    """Give the node's settings to each container that starts PostgreSQL on a streamed group."""
    row, containers = rows().get(assignment.volume_group), servers.containers
    if row is None or not row.policy.streams:
        return
    image = await containers.calls.run(containers.engine.image, config["Image"])
    if image is None:
        raise RuntimeFailure(Reason.IMAGE_NOT_FOUND, f"the engine lacks {config['Image']}")
    mounts = (
        mount for mount in assignment.spec.mounts if mount.source in row.names or mount.read_only
    )
    with as_failure(), translated("it cannot have `standby: postgres`"):
        try:
            launch = launch_of(evolve(assignment.spec, mounts=tuple(mounts)), image["Config"] or {})
        except Conflict:
            if assignment.task.service_name == row.stream.service:
                raise
            return
        await servers.primary(row.id).wrap(launch, config)


async def _answer(servers: PostgresServers, request: Request) -> Reply:
    asked = codec.structure(request.body, Examination, lenient=True)
    try:
        return Reply(await examine(servers.containers, servers.pool, asked))
    except RuntimeFailure as failure:
        raise Unavailable(failure.message) from failure
    except OSError as error:
        raise Unavailable(str(error) or "the image did not answer in time") from error
