"""Give Compose the images, volumes and folders of a stack that has run on this node.

Labels of volumes cannot change, and Compose finds unnamed volumes only through its containers. So
the data changes to volumes without our labels, and stopped containers stand in for Compose's.

*Invariant:* data changes its volume in one exchange of folders, and a volume is removed only while
it is empty, or once a folder of the project has its files on disk. So each step can be repeated.
"""

import filecmp
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from pathlib import Path

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers.spec import (
    NAMELESS,
    PREFIX,
    VOLUME_LABEL,
    slot_labels,
)
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.labels import COMPOSE
from meshswarm.agent.runtimes.docker.volumes.task_volumes import STANDS_FOR
from meshswarm.agent.runtimes.docker.volumes.volume_engine import VolumeEngine
from meshswarm.agent.volumes import folders, host_folders
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict, Denied, Unavailable
from meshswarm.features.compose_projects.messages import (
    CHECK_DEPARTURE,
    DEPART,
    NAME_IMAGES,
    Departure,
    UnnamedSlot,
)
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import ServiceId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.given_names import RENEWAL
from meshswarm.model.registry import NeededImage
from meshswarm.model.task import Reason
from meshswarm.model.volume_transfer import retained_name, staged_name

STAND_IN = f"{PREFIX}stand_in"
"""The label of a container that only holds unnamed volumes, with the `mark` of its departure."""


class Departures:
    """Answers the calls that take a `Departure`. `name_image` gives an image its name for good."""

    def __init__(
        self,
        engine: GivingEngine,
        name_image: Callable[[NeededImage], Awaitable[None]],
        node_name: str,
        *,
        forbids_paths: bool,
    ) -> None:
        self._engine, self._name_image, self._node_name = engine, name_image, node_name
        self._forbids_paths = forbids_paths
        self._calls = Calls("departure", 1)  # a repeated call waits for the interrupted one

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the managers on this endpoint."""
        serve_call(endpoint, CHECK_DEPARTURE, self._check)
        serve_call(endpoint, NAME_IMAGES, self._name_images)
        serve_call(endpoint, DEPART, self._depart)

    def _departure(self, request: Request) -> Departure:
        departure: Departure = codec.structure(request.body, Departure, lenient=True)
        if departure.folders and self._forbids_paths:
            raise Denied(f"{self._node_name} forbids the use of its paths")
        return departure

    async def _check(self, request: Request) -> Reply:
        return await self._answer(self._engine.obstacles, self._departure(request))

    async def _name_images(self, request: Request) -> Reply:
        with translated(self._node_name):
            for needed in (x for x in self._departure(request).images if "@" not in x.image):
                await self._name_image(needed)
        return Reply(None)

    async def _depart(self, request: Request) -> Reply:
        return await self._answer(self._engine.give, self._departure(request))

    async def _answer(self, work: Callable[[Departure], list[str]], departure: Departure) -> Reply:
        def run() -> list[str]:
            with closing(self._engine), translated(self._node_name):
                return work(departure)

        return Reply(await self._calls.finish(run))


class GivingEngine(VolumeEngine):
    """An engine with the calls that a return to Compose needs. All calls block."""

    def obstacles(self, departure: Departure) -> list[str]:
        """Return each reason why `give` would fail, once the stack and its standbys are gone."""
        old = self._containers_of(departure)
        running = [_name(container) for container in old if self.is_running(container["Id"])]
        causes = [f"Compose runs {x} already: docker stop {x}" for x in running]
        volumes = self._changing(departure)
        causes += (
            f"{name} has unnamed volumes of its own; to use the stack's data: docker rm {name}"
            for container in old
            if container["Labels"].get(STAND_IN) != departure.mark
            if _nameless_in(container) - volumes.keys()
            if (name := _name(container)) not in running
        )
        if not volumes:
            return causes
        if (root := self.visible_root() if folders.is_possible() else None) is None:
            return [*causes, "the node must run as root beside its engine, and needs GNU tar"]
        leaving = {container["Id"] for container in old}
        causes += (
            f"another container has {name}: docker rm {_name(user)}"
            for name in volumes
            for user in self.containers({"volume": [name]})
            if user["Id"] not in leaving and f"{PREFIX}cluster" not in (user["Labels"] or {})
        )
        try:
            _require_space(root, volumes, departure.folders)
        except Conflict as error:
            causes.append(error.message)
        return causes

    def give(self, departure: Departure) -> list[str]:
        """Hand all data over, and return the folders in which replaced files are retained."""
        if causes := self.obstacles(departure):
            raise Conflict("; ".join(causes))
        for container in self._containers_of(departure):
            if container["Labels"].get(STAND_IN) != departure.mark:
                with self._changes(Reason.STOP_FAILED) as client:
                    client.remove_container(container["Id"], v=False)
        for name in departure.volumes:
            self._give_named(departure.project, name)
        for slot in departure.unnamed:
            self._give_unnamed(departure, slot)
        # A folder that is kept apart from the one around it comes after that one.
        paths = sorted((Path(path), name) for name, path in departure.folders.items())
        retained = [self._give_folder(name, path, departure.directory) for path, name in paths]
        return [str(folder) for folder in retained if folder is not None]

    def _containers_of(self, departure: Departure) -> list[Json]:
        """Return the containers that Compose has for the stack's services."""
        labels = [f"{COMPOSE}.project={departure.project}", f"{COMPOSE}.oneoff=False"]
        return [
            container
            for container in self.containers({"label": labels})
            if f"{PREFIX}cluster" not in container["Labels"]
            if container["Labels"].get(f"{COMPOSE}.service") in departure.services
        ]

    def _changing(self, departure: Departure) -> dict[str, Json]:
        """Return the existing volumes that the departure removes, by their names."""
        names = [*departure.folders, *(x for y in departure.unnamed for x in self._of(y).values())]
        found = [*filter(None, map(self.volume, names))]
        named = filter(None, map(self.volume, departure.volumes))
        found += (x for x in named if _is_ours(x) or folders.in_group(x))
        return {volume["Name"]: volume for volume in found}

    def _own(self, slot: UnnamedSlot) -> list[Json]:
        """Return the volumes with the slot's labels, the oldest first."""
        labels = self.own_labels | slot_labels(ServiceId(slot.service_id), slot.slot)
        filters = [VOLUME_LABEL, *(f"{key}={value}" for key, value in labels.items())]
        found = sorted(self.volumes(filters, False), key=lambda volume: volume["CreatedAt"])
        return [volume for volume in found if volume["Labels"].get(RENEWAL, "") == slot.renewal]

    def _of(self, slot: UnnamedSlot) -> dict[str, str]:
        """Return the volumes that have the slot's data, by their paths."""
        own = {
            volume["Labels"][VOLUME_LABEL]: volume["Labels"].get(STANDS_FOR, volume["Name"])
            for volume in self._own(slot)
        }
        return own | dict(slot.given)

    def _give_named(self, project: str, name: str) -> None:
        """Create the volume anew, with the labels of Compose in place of ours."""
        staged, found = f"{name}.to-compose", self.volume(name)
        if found is not None and (_is_ours(found) or folders.in_group(found)):
            ours = (PREFIX, "com.docker.stack.")
            labels = {
                key: x for key, x in (found["Labels"] or {}).items() if not key.startswith(ours)
            }
            theirs = {"project": project, "volume": name.removeprefix(f"{project}_")}
            self.add_volume(staged, {f"{COMPOSE}.{key}": x for key, x in theirs.items()} | labels)
            self._move(name, staged)
        if (waiting := self.volume(staged)) is not None:
            self.add_volume(name, waiting["Labels"])
            self._move(staged, name)

    def _give_unnamed(self, departure: Departure, slot: UnnamedSlot) -> None:
        """Put the slot's data into the unnamed volumes of a container that Compose will replace."""
        if not (sources := {at: name for at, name in self._of(slot).items() if self.volume(name)}):
            return
        name = f"{departure.project}-{slot.service}-{slot.number}"
        self.create(name, self._stand_in(departure, slot, sources), None)
        found = self.inspect(name)
        if found is None or found["Config"]["Labels"].get(STAND_IN) != departure.mark:
            raise Conflict(f"another container has the name {name}", hint=f"docker rm {name}")
        targets = {mount["Destination"]: mount.get("Name") for mount in found["Mounts"]}
        for at, source in sources.items():
            self._move(source, targets[at])
        for marker in self._own(slot):
            if marker["Labels"].get(STANDS_FOR) in sources.values():
                self.drop_volume(marker["Name"])

    def _stand_in(
        self, departure: Departure, slot: UnnamedSlot, sources: Mapping[str, str]
    ) -> Json:
        """Describe a container that cannot start, and whose hash makes Compose replace it."""
        labels = {
            "project": departure.project,
            "service": slot.service,
            "container-number": str(slot.number),
            "oneoff": "False",
            "config-hash": "",
        }
        declared = ((self.image(slot.image) or {}).get("Config") or {}).get("Volumes") or ()
        others = {os.path.normpath(path) for path in declared} - sources.keys()
        mounts = [
            {"Type": "volume", "Target": x, "VolumeOptions": {"NoCopy": True}} for x in sources
        ]
        return {
            "Image": slot.image,
            "Entrypoint": ["/run `docker compose up` first"],
            "Labels": {f"{COMPOSE}.{key}": x for key, x in labels.items()}
            | {STAND_IN: departure.mark},
            "HostConfig": {
                "Mounts": [*mounts, *({"Type": "tmpfs", "Target": x} for x in sorted(others))],
                "NetworkMode": "none",
            },
        }

    def _give_folder(self, name: str, path: Path, directory: str) -> Path | None:
        """Put the volume's files into the project's folder, and return where the old ones are."""
        if self.volume(name) is None:
            return None
        source, attempt = self._freed(name), _next_attempt(path)
        retained = Path(retained_name(str(path), attempt))
        if Path(directory).is_relative_to(path):
            retained.mkdir(mode=0o700)  # the folders around a file may have protected it
            _merge(source, path, retained)
            if not any(retained.iterdir()):
                retained.rmdir()
            folders.sync(path)
        else:
            staged = Path(staged_name(str(path), attempt))
            staged.parent.mkdir(parents=True, exist_ok=True)
            folders.copy(source, staged)
            host_folders.check(path, attempt)
            host_folders.swap(path, attempt)
        self._drop(name)
        return retained if retained.exists() else None

    def _move(self, source: str, target: str) -> None:
        """Give `target` the files of `source`, and remove `source`."""
        old, new = self._freed(source), self._folder(target)
        if not any(new.iterdir()):
            folders.exchange(old, new)
            folders.sync(new)
        elif any(old.iterdir()):
            raise Conflict(
                f"both {source} and {target} have files",
                hint="compare them, and remove the outdated one with `docker volume rm`",
            )
        self._drop(source)

    def _freed(self, name: str) -> Path:
        """Remove the ended tasks that mount the volume, and return its folder."""
        for container in self.tasks_mounting(name, False):
            self.remove_ended(container)
        return self._folder(name)

    def _folder(self, name: str) -> Path:
        if (found := self.volume(name)) is None or not folders.is_plain(found):
            raise Unavailable(f"{name} is not a plain volume yet")
        return Path(found["Mountpoint"])

    def _drop(self, name: str) -> None:
        self.drop_volume(name)
        if self.volume(name) is not None:
            raise Unavailable(f"{name} is still in use")


def _name(container: Json) -> str:
    return str(container["Names"][0].removeprefix("/"))


def _nameless_in(container: Json) -> set[str]:
    names = (mount.get("Name") or "" for mount in container["Mounts"] or ())
    return set(filter(NAMELESS.fullmatch, names))


def _is_ours(volume: Json) -> bool:
    """Return whether `prune` and `down -v` could delete the volume."""
    return f"{PREFIX}cluster" in (volume["Labels"] or {}) and folders.is_plain(volume)


def _require_space(root: Path, volumes: Mapping[str, Json], paths: Mapping[str, str]) -> None:
    """Raise `Conflict` unless each disk takes all copies: out of the pool, and into folders."""
    copies: list[tuple[Path, str, int]] = []
    for name, volume in volumes.items():
        pooled = folders.in_group(volume)
        places = [root] if pooled else []
        if name in paths:
            places.append(next(x for x in Path(paths[name]).parents if x.exists()))
        size_bytes = folders.size_of(pooled or Path(volume["Mountpoint"])) if places else 0
        copies += ((place, name, size_bytes) for place in places)
    for place in dict.fromkeys(place for place, _, _ in copies):
        same = [copy for copy in copies if copy[0].stat().st_dev == place.stat().st_dev]
        names = listed(sorted({name for _, name, _ in same}), most=3)
        host_folders.require_space(place, f"the data of {names}", sum(x for _, _, x in same))


def _next_attempt(path: Path) -> str:
    """Return the first id under which no files are retained. Delete copies that were left over."""
    number = 1
    while True:
        host_folders.discard(path, attempt := f"compose-{number}")
        if not os.path.lexists(retained_name(str(path), attempt)):
            return attempt
        number += 1


def _merge(source: Path, folder: Path, retained: Path) -> None:
    """Add the files of `source` to a folder that must stay in place, and delete none of its own.

    Of two different files, the folder gets the newer one, and `retained` the other.
    """
    for new in sorted(source.iterdir()):
        old, kept = folder / new.name, retained / new.name
        if not os.path.lexists(old):
            _put(new, old)
        elif all(path.is_dir(follow_symlinks=False) for path in (new, old)):
            _merge(new, old, kept)
        elif not _is_same(new, old):
            is_newer = new.lstat().st_mtime_ns > old.lstat().st_mtime_ns
            retained.mkdir(parents=True, exist_ok=True)
            folders.copy(old if is_newer else new, kept)
            if is_newer:
                host_folders.delete(old)
                _put(new, old)


def _put(source: Path, target: Path) -> None:
    """Copy a file or folder, so that an interruption leaves no part of it at `target`."""
    scratch = target.with_name(".meshswarm-to-compose")
    host_folders.delete(scratch)
    folders.copy(source, scratch)
    scratch.rename(target)


def _is_same(path: Path, other: Path) -> bool:
    if path.is_symlink() and other.is_symlink():
        return path.readlink() == other.readlink()
    are_files = all(x.is_file(follow_symlinks=False) for x in (path, other))
    return are_files and filecmp.cmp(path, other, shallow=False)
