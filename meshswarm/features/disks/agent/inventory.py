"""List what takes space in this node's engine, and remove single items on request.

*Invariant:* nothing is removed that a task of this node needs, whatever the caller saw earlier.
"""

import asyncio
import logging
import time
import tomllib
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import evolve
from docker import errors
from docker.transport import UnixHTTPAdapter
from docker.utils import version_lt

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import pre_start
from meshswarm.agent.runtimes.docker.containers.spec import PREFIX, VOLUME_LABEL
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.engine.connection import (
    EngineConnection,
    has_containerd_store,
    trim_build_cache,
)
from meshswarm.agent.runtimes.docker.engine.descriptions import instant_ms
from meshswarm.agent.runtimes.docker.labels import COMPOSE
from meshswarm.agent.runtimes.docker.volumes.task_volumes import STANDS_FOR
from meshswarm.agent.runtimes.docker.volumes.volume_engine import HELPER_LABEL
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.task_record import HeldState, Records
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.disk_use import (
    BUILD_CACHE,
    CONTAINERS,
    IMAGES,
    VOLUMES,
    Holder,
    Item,
    ItemKind,
    Items,
    ListRequest,
    RemoveRequest,
    images_of,
)
from meshswarm.model.given_names import RENEWAL
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment
from meshswarm.store.lookups.disks import can_mean, in_words, sources_of
from meshswarm.store.lookups.volumes import name_for, slot_of

log = logging.getLogger(__name__)

ITEMS_A_CHUNK = 50


class Inventory:
    """Answers the requests of `model.disk_use`. `look_soon` has the free space measured again."""

    def __init__(
        self,
        storage: EngineStorage,
        runtime: Runtime,
        records: Callable[[], Records],
        node_name: str,
        look_soon: Callable[[], None],
    ) -> None:
        self._storage, self._runtime, self._records = storage, runtime, records
        self._name, self._look_soon = node_name, look_soon
        self._calls = Calls("docker-storage", 2)
        self._measuring = Calls("docker-sizes", 1)

    async def listed(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield the items of the requested kinds, with the sizes that are known in time."""
        asked = codec.structure(request.body, ListRequest)
        self._look_soon()
        await self._measure(asked.sizes_within_s)
        items = ended_containers(self._records()) if ItemKind.CONTAINER in asked.kinds else []
        with self._engine_errors():
            if ItemKind.IMAGE in asked.kinds:
                items += await self._calls.run(self._storage.images)
            if ItemKind.VOLUME in asked.kinds:
                items += await self._calls.run(self._storage.volumes)
        sizes = self._storage.sizes
        for first in range(0, len(items), ITEMS_A_CHUNK):
            some = items[first : first + ITEMS_A_CHUNK]
            sized = (evolve(item, size_bytes=sizes.get((item.kind, item.id))) for item in some)
            yield Chunk(None, (codec.encode(Items(tuple(sized))),))
            await asyncio.sleep(0)

    async def _measure(self, within_s: float) -> None:
        """Wait a while for sizes. A late measurement goes on, and serves the next request."""
        if within_s <= 0:
            return
        try:
            async with asyncio.timeout(within_s):
                await self._measuring.run(self._storage.measure)
        except TimeoutError:
            log.info("the engine has not measured its storage within=%gs", within_s)
        except RuntimeFailure as failure:
            log.warning("the engine cannot measure its storage: %s", failure.message)

    async def remove(self, request: Request) -> Reply:
        """Remove an item, unless it is gone already. Raises `Conflict` if it must stay."""
        item = codec.structure(request.body, RemoveRequest).item
        with self._engine_errors():
            if item.kind is ItemKind.CONTAINER:
                await self._remove_container(item)
            else:
                await self._remove_stored(item)
        log.info("removed %s=%r", item.kind.value, item.title)
        self._look_soon()
        return Reply(None)

    async def empty_build_cache(self, request: Request) -> Reply:
        """Answer `BUILD_CACHE_METHOD`. The engine keeps what a running build uses."""
        storage, is_dry = self._storage, codec.structure(request.body, bool)
        with self._engine_errors():
            size = await self._calls.run(storage.build_cache if is_dry else storage.empty_cache)
        self._look_soon()
        return Reply(size)

    async def _remove_container(self, item: Item) -> None:
        task_id = TaskId(item.id)
        if any(container.id == task_id for container in ended_containers(self._records())):
            await self._runtime.remove(task_id)
        elif self._runtime.board.look(task_id) is not None:
            raise Conflict(f"the container {item.title} on {self._name} is still needed")

    async def _remove_stored(self, seen: Item) -> None:
        find = self._storage.images if seen.kind is ItemKind.IMAGE else self._storage.volumes
        item = next(
            (item for item in await self._calls.run(find, seen.id) if item.id == seen.id), None
        )
        if item is None:
            return
        what = f"the {item.kind.value} {item.title} on {self._name}"
        if _identity(item) != _identity(seen):
            raise Conflict(f"{what} has changed since it was listed")
        if item.is_cluster_image:
            raise Conflict(f"{what} is removed by the node itself, once nothing needs it")
        ended = {item.id for item in ended_containers(self._records())}
        if others := [holder.name for holder in item.holders if holder.task_id not in ended]:
            raise Conflict(f"{what} is in use by the container {in_words(others)}")
        for holder in item.holders:
            await self._runtime.remove(TaskId(holder.task_id))
        wanted = (record.assignment for record in self._records().values() if record.is_wanted)
        if users := [
            assignment.task.name for assignment in wanted if assignment and _needs(assignment, item)
        ]:
            raise Conflict(f"{what} is in use by {in_words(users)}")
        await self._calls.run(self._storage.remove, item)

    @contextmanager
    def _engine_errors(self) -> Iterator[None]:
        try:
            yield
        except RuntimeFailure as failure:
            raise Unavailable(failure.message) from failure


def ended_containers(records: Records) -> list[Item]:
    """Return the containers that are only kept for their logs.

    A container with unnamed volumes hands them to the slot's next one, so it stays until that runs.
    """
    running = {record.place for record in records.values() if record.runs}
    return [
        Item(kind=ItemKind.CONTAINER, id=record.task_id, names=(record.assignment.task.name,))
        for record in records.values()
        if record.assignment is not None
        and record.status.state.is_terminal
        and (held := record.held) is not None
        and (held.runtime, held.state) == (RuntimeKind.DOCKER, HeldState.EXITED)
        and (not held.has_unnamed_volumes or record.place in running)
    ]


def _identity(item: Item) -> tuple[object, ...]:
    """Return the facts on which the manager has allowed the removal."""
    return item.names, item.is_own, item.slot, item.renewal


def _needs(assignment: Assignment, item: Item) -> bool:
    task, spec = assignment.task, assignment.spec
    if item.kind is ItemKind.IMAGE:
        return bool(images_of(spec) & item.image_keys)
    names = (name_for(source, task.service_name, slot_of(task)) for source in sources_of(spec))
    return any(can_mean(name, item.id) for name in names)


# --- the calls to the engine, which block and belong in threads -----------------------------------

CONNECTIONS = 4

SLOW_S = 600.0
"""How long the engine may take to measure its files, or to delete a volume or an image."""

REUSE = 10
"""Sizes are reused for this multiple of the time that their measurement took. So lists keep an
engine busy for a tenth of the time at most."""

QUICK_S = 1.0
"""A measurement that takes less time is never reused."""

USAGE_API = "1.47"
"""The version of the engine's API in which sizes are read. Later ones answer in another form."""

MAX_HOLDERS = 50
"""How many containers of an item are listed. Those that keep it for certain come first."""

CONTAINERD_SETTINGS = Path("/etc/containerd/config.toml")
CONTAINERD_ROOT, CONTAINERD_SOCKET = "/var/lib/containerd", "/run/containerd/containerd.sock"
"""The folder and the address of the host's containerd, unless its settings name others."""


class EngineStorage(EngineConnection):
    """The storage of one engine. `labels` mark the containers and volumes of this node."""

    def __init__(self, host: str, labels: Mapping[str, str]) -> None:
        super().__init__(host, CONNECTIONS)
        self._labels = labels
        self.sizes: Mapping[tuple[ItemKind, str], int] = {}
        """The result of the last measurement, by the kinds and ids of items."""
        self._fresh_until_s = 0.0

    def root(self) -> Path | None:
        """Return the engine's data folder; None if the engine is reached over the network."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            is_here = isinstance(client.get_adapter(client.base_url), UnixHTTPAdapter)
            root = client.info().get("DockerRootDir")
            return Path(root) if root and is_here else None

    def image_root(self) -> Path | None:
        """Return the folder of the host's containerd, if the engine keeps its images there."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            info = client.info()
        return containerd_root(info) if self.root() else None

    def measure(self) -> None:
        """Update `sizes`, unless they are recent. The engine visits every file for this."""
        began_s = time.monotonic()
        if began_s < self._fresh_until_s:
            return
        usage = self._usage()
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            volumes = client.volumes()["Volumes"] or ()
        sizes = defaultdict[tuple[ItemKind, str], int](int)
        for container in usage.get("Containers") or ():
            sizes[ItemKind.CONTAINER, self._task_of(container)] += container.get("SizeRw", 0)
        for image in usage.get("Images") or ():
            sizes[ItemKind.IMAGE, image["Id"]] = image["Size"] - max(0, image.get("SharedSize", 0))
        for volume in usage.get("Volumes") or ():
            sizes[ItemKind.VOLUME, volume["Name"]] = (volume.get("UsageData") or {}).get("Size", -1)
        for volume in volumes:  # the engine does not measure those with options
            own = Path(volume["Mountpoint"]) if folders.is_unprunable(volume) else None
            if folder := folders.in_group(volume) or own:
                sizes[ItemKind.VOLUME, volume["Name"]] = folders.size_of(folder)
        self.sizes = {key: size for key, size in sizes.items() if size >= 0}
        if (took_s := time.monotonic() - began_s) > QUICK_S:
            self._fresh_until_s = began_s + REUSE * took_s

    def totals(self) -> dict[str, int]:
        """Return the bytes of the engine by their kind. Volumes with a standby do not count."""
        usage = self._usage()
        volumes = (volume.get("UsageData") or {} for volume in usage.get("Volumes") or ())
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            retained = filter(folders.is_unprunable, client.volumes()["Volumes"] or ())
        retained_bytes = sum(folders.size_of(Path(volume["Mountpoint"])) for volume in retained)
        return {
            IMAGES: usage.get("LayersSize", 0),
            BUILD_CACHE: _cache_size(usage),
            CONTAINERS: sum(
                container.get("SizeRw", 0) for container in usage.get("Containers") or ()
            ),
            VOLUMES: retained_bytes + sum(max(0, volume.get("Size", 0)) for volume in volumes),
        }

    def build_cache(self) -> int:
        """Return the bytes of the build cache that no image shares."""
        return _cache_size(self._usage("?type=build-cache"))

    def empty_cache(self) -> int:
        """Empty the build cache, and return the bytes that were freed."""
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            return trim_build_cache(client, 0, SLOW_S)

    def _usage(self, query: str = "") -> Json:
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            api = client.api_version if version_lt(client.api_version, USAGE_API) else USAGE_API
            response = client.get(f"{client.base_url}/v{api}/system/df{query}", timeout=SLOW_S)
            response.raise_for_status()
            return dict(response.json())

    def image_names(self) -> list[Item]:
        """Return the images with their ids and names only, the newest first."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            found = client.images()
        return [Item(kind=ItemKind.IMAGE, id=image["Id"], names=_names(image)) for image in found]

    def images(self, only: str = "") -> list[Item]:
        """Return the images, or only the one with this id, without sizes."""
        holders, found = self._holders(), []
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            for image_id in [only] if only else dict.fromkeys(client.images(quiet=True)):
                with suppress(errors.NotFound):
                    found.append(client.inspect_image(image_id))  # type: ignore[no-untyped-call]
        has_containerd = self.traits().has_containerd_store
        return [
            Item(
                kind=ItemKind.IMAGE,
                id=image["Id"],
                names=_names(image),
                holders=holders.get(image["Id"], ()),
                # The containerd store gives digests to images that never saw a registry, too.
                is_pulled=bool(
                    (image.get("Identity") or {}).get("Pull")
                    if has_containerd
                    else image.get("RepoDigests")
                ),
            )
            for image in found
            if HELPER_LABEL not in ((image.get("Config") or {}).get("Labels") or {})
        ]

    def volumes(self, only: str = "") -> list[Item]:
        """Return the volumes, or only the one with this name, without sizes."""
        holders = self._holders()
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            found = client.volumes()["Volumes"] or ()
        return [
            Item(
                kind=ItemKind.VOLUME,
                id=volume["Name"],
                holders=holders.get(volume["Name"], ()),
                is_own=self._is_own(volume),
                project=(volume.get("Labels") or {}).get(f"{COMPOSE}.project", ""),
                is_local=folders.is_plain(volume) or bool(folders.in_group(volume)),
                slot=_slot_of(volume.get("Labels") or {}),
                renewal=(volume.get("Labels") or {}).get(RENEWAL, ""),
                driver=volume["Driver"],
                path=str(folders.in_group(volume) or volume.get("Mountpoint", "")),
                created_at_ms=instant_ms(volume.get("CreatedAt", "")) or 0,
            )
            for volume in found
            if only in ("", volume["Name"])
        ]

    def remove(self, item: Item) -> None:
        """Remove an image or volume, never by force. Raises `Conflict` if the engine refuses."""
        adopted = self._adopted_by(item.id) if item.slot else ""
        why = (adopted and self._delete(item.kind, adopted)) or self._delete(item.kind, item.id)
        if item.kind is ItemKind.VOLUME and self.lifts_guard(item.id, why):
            why = self._delete(item.kind, item.id)
        if item.names and ("multiple repositories" in why or "child images" in why):
            # Without force, such an image only goes name by name.
            why = next(filter(None, (self._delete(item.kind, name) for name in item.names)), "")
        if why:
            raise Conflict(f"the engine keeps the {item.kind.value} {item.title}: {why}")

    def _adopted_by(self, marker: str) -> str:
        """Return the volume of Compose for which only this volume stands; "" if there is none."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            markers = client.volumes(filters={"label": STANDS_FOR})["Volumes"] or ()
        adopted = {volume["Name"]: str(volume["Labels"][STANDS_FOR]) for volume in markers}
        name = adopted.pop(marker, "")
        return "" if name in adopted.values() else name

    def _delete(self, kind: ItemKind, name: str) -> str:
        """Return the engine's refusal; empty if the object is gone."""
        with self._changes(Reason.RUNTIME_UNAVAILABLE) as client:
            url = f"{client.base_url}/v{client.api_version}/{kind.value}s/{name}"
            response = client.delete(url, timeout=SLOW_S)
            is_gone = response.ok or response.status_code == 404
            return "" if is_gone else str(response.json().get("message"))

    def _holders(self) -> dict[str, tuple[Holder, ...]]:
        """Return the containers by the ids of their images and the names of their volumes."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            containers = client.containers(all=True)
        found = defaultdict[str, list[Holder]](list)
        for container in sorted(
            containers, key=lambda c: self._is_own(c) and c["State"] == "exited"
        ):
            name = (container.get("Names") or [container["Id"][:12]])[0].removeprefix("/")
            volumes = {
                mount["Name"] for mount in container.get("Mounts") or () if mount.get("Name")
            }
            for key in (container["ImageID"], *volumes):
                found[key].append(Holder(name=name, task_id=self._task_of(container)))
        return {key: tuple(holders[:MAX_HOLDERS]) for key, holders in found.items()}

    def _is_own(self, described: Json) -> bool:
        return bool(self._labels.items() <= (described.get("Labels") or {}).items())

    def _task_of(self, container: Json) -> str:
        labels: Mapping[str, str] = container.get("Labels") or {}
        if labels.get(pre_start.NODE_LABEL) == self._labels[f"{PREFIX}node"]:
            return labels.get(pre_start.TASK_LABEL, "")
        return labels.get(f"{PREFIX}task", "") if self._is_own(container) else ""


def containerd_root(info: Json) -> Path | None:
    """Return the folder of the host's containerd, if the engine with this `GET /info` uses it.

    A containerd that the engine has started itself, as a rootless one does, has another address and
    stores below the engine's own folder. Engines before API 1.46 do not tell the address.
    """
    if not has_containerd_store(info) or "name=rootless" in (info.get("SecurityOptions") or ()):
        return None
    try:
        settings = tomllib.loads(CONTAINERD_SETTINGS.read_text())
    except OSError, ValueError:  # containerd needs no such file
        settings = {}
    own = settings.get("grpc", {}).get("address") or CONTAINERD_SOCKET
    used = (info.get("Containerd") or {}).get("Address") or own
    is_used = Path(used).resolve() == Path(own).resolve()
    return Path(settings.get("root") or CONTAINERD_ROOT) if is_used else None


def _cache_size(usage: Json) -> int:
    return sum(
        cache.get("Size", 0) for cache in usage.get("BuildCache") or () if not cache.get("Shared")
    )


def _names(image: Json) -> tuple[str, ...]:
    names = (*sorted(image.get("RepoTags") or ()), *sorted(image.get("RepoDigests") or ()))
    return tuple(name for name in names if not name.startswith("<none>"))


def _slot_of(labels: Mapping[str, str]) -> str:
    if VOLUME_LABEL not in labels:
        return ""
    return f"{labels.get(f'{PREFIX}service_id')}.{labels.get(f'{PREFIX}slot')}"
