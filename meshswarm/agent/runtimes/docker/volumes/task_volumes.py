"""Keep unnamed volumes with their slot, and check named ones.

A service (`volumes: [/data]`) or its image can declare a volume without a name. It gets a name
here, and labels that identify its slot. The slot's next container gets the same volume, as with
Compose. The volume is removed once the slot has left this node, unless the managers list the slot
as retained, as they do after a takeover and after the removal of its service.
If a deploy names the volume, its data is copied into the named one. After `up -V` the slot gets new
volumes, and the old ones stay for a rollback.

*Invariant:* a volume that is neither ours nor adopted from Compose is never removed, nor is the
content of any volume.

*Invariant:* an unnamed volume is never given to two tasks that should both run.
"""

import posixpath
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker import labels as docker_labels
from meshswarm.agent.runtimes.docker.containers import host_files
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine import descriptions
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.errors import NoSource, no_source
from meshswarm.agent.runtimes.docker.labels import quoted_or_unset
from meshswarm.agent.runtimes.docker.volumes.known_folders import KnownFolders
from meshswarm.agent.runtimes.docker.volumes.volume_engine import Filling
from meshswarm.agent.runtimes.interface import Board, DataGone, DataInUse, Place, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.agent.volumes import folders
from meshswarm.ids import ClusterId, NodeId, ServiceId, TaskId
from meshswarm.model.given_names import RENEWAL, is_given_name, renewal_of, unnamed
from meshswarm.model.host_data import is_of_host, is_path, outlasts_reboot, path_of
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume import Mount, MountKind, options_in_effect
from meshswarm.store.assignments import Assignment
from meshswarm.store.lookups.volumes import way_to_stop

NEVER = "0001-"
"""The beginning of the engine's zero time."""


STANDS_FOR = f"{container_spec.PREFIX}stands_for"
"""The label by which an empty marker volume names a volume adopted from Compose. The marker
carries the slot's labels, because the labels of an existing volume cannot change."""

_PUT_BACK = "Put the folder back, or mount its disk"

_ALIVE = ("running", "paused", "restarting")


class Volumes:
    """This node's volumes in one engine."""

    def __init__(
        self,
        engine: Engine,
        changes: Calls,
        looks: Calls,
        board: Board,
        cluster_id: ClusterId,
        node_id: NodeId,
        node_name: str,
        folders_file: Path | None = None,
    ) -> None:
        self._folders = KnownFolders(folders_file)
        self._engine, self._changes, self._looks, self._board = engine, changes, looks, board
        self._ours = container_spec.own_labels(cluster_id, node_id)
        self._node_name = node_name
        self.has_named = False
        """Whether this process has named a volume."""
        self.show_group: Callable[[Assignment], Awaitable[None]] | None = None
        """Makes sure that the engine sees the task's volumes that have a standby."""
        self._promised: Counter[str] = Counter()
        """Volumes for which containers are just being created."""
        self._without_data: set[TaskId] = set()
        """Created containers that cannot share data with Compose, so their start needs no check."""
        board.listen(self._forget_started)

    @asynccontextmanager
    async def promised(
        self, assignment: Assignment, declared: Iterable[str]
    ) -> AsyncIterator[tuple[Assignment, list[str]]]:
        """Yield the task with a name for each of its volumes, and warnings about existing ones.

        `declared` are the volumes of its image. The volumes are not removed while the container is
        created.
        """
        spec, paths = _with_kept_paths(assignment)
        warnings: list[str] = []
        if assignment.volume_group and self.show_group is not None:
            await self.show_group(assignment)
        with self._expecting(paths):
            for mount in spec.mounts:
                if mount.kind is MountKind.BIND:
                    await self._check_path(mount)
                    await self._check_folder(mount, is_expected=mount.source in paths)
                elif mount.source:
                    warnings += await self._check(mount, assignment)
            written = {
                mount.source for mount in spec.mounts if mount.source and not mount.read_only
            }
            await self._check_compose(assignment.task.stack, assignment.task.service_name, written)
            await self._carry_over(assignment)
            named = await self._named(assignment, unnamed(spec, declared))
            names = [str(mount.source) for mount in named]
            self._promised.update(names)
            try:
                kept = [m for m in spec.mounts if m.kind is not MountKind.VOLUME or m.source]
                kept = [self._marked(mount) for mount in kept]
                yield evolve(assignment, spec=evolve(spec, mounts=(*kept, *named))), warnings
                if assignment.task.stack is None or not (written or named):
                    self._without_data.add(assignment.task.id)
            finally:
                self._promised -= Counter(names)

    async def check_sources(self, assignment: Assignment, moving: Collection[str]) -> None:
        """Make the checks of `promised` that hold before the volumes in `moving` have arrived."""
        for mount in assignment.spec.mounts:
            if mount.kind is MountKind.BIND:
                await self._check_path(mount)
            elif mount.kind is MountKind.VOLUME and mount.source and mount.source not in moving:
                await self._check(mount, assignment)

    @contextmanager
    def _expecting(self, paths: Mapping[str, str]) -> Iterator[None]:
        """Raise `DataGone` if the block fails because one of these paths does not exist."""
        try:
            yield
        except NoSource as failure:
            if failure.path in paths:
                raise DataGone(paths[failure.path], self._node_name, _PUT_BACK) from failure
            raise

    def _marked(self, mount: Mount) -> Mount:
        """Add the labels by which `prune` knows a volume that this node created.

        An existing volume keeps its labels. Engines cannot combine labels with SELinux's.
        """
        if mount.kind is not MountKind.VOLUME or mount.external or mount.selinux:
            return mount
        return evolve(mount, labels={**mount.labels, **self._ours})

    async def sweep(self) -> None:
        """Remove unnamed volumes whose slots have left this node, or that a later volume
        replaced."""
        places = self._board.places()
        if places is None:
            return
        found = await self._listed(self._ours, is_idle=False)
        idle = {volume["Name"] for volume in await self._listed(self._ours, is_idle=True)}
        used = {(_use_of(x), _renewal(x)) for x in found if x["Name"] not in idle}
        occupied = {(held.service_id, held.slot) for held in self._board.all()}
        markers = Counter(volume["Labels"].get(STANDS_FOR) for volume in found)
        for volume in found:
            (place, _), _ = use = _use_of(volume), _renewal(volume)
            adopted = volume["Labels"].get(STANDS_FOR)
            if adopted and place in occupied:
                continue  # a marker is idle even while a container has the adopted volume
            is_needed = (place in places or place in self._board.retained) and use not in used
            if volume["Name"] in idle and not is_needed and not self._promised[volume["Name"]]:
                markers[adopted] -= 1
                if adopted and not markers[adopted]:  # a later move-in may have adopted it too
                    await self._changes.run(self._engine.drop_volume, adopted)
                await self._changes.run(self._engine.drop_volume, volume["Name"])

    async def _check_path(self, mount: Mount) -> None:
        """Fail if a host path is missing that the engine would wrongly create.

        The engine creates paths that it labels for SELinux.
        """
        if mount.create_host_path or mount.selinux is None or mount.source is None:
            return
        if not (host_files.is_missing(mount) or await self._looks.run(Path(mount.source).exists)):
            raise no_source(mount.source, self._node_name)

    async def _check_folder(self, mount: Mount, *, is_expected: bool) -> None:
        """Fail if an empty folder stands where the task expects its data."""
        path = path_of(mount)
        if path and not mount.read_only and not is_of_host(path):
            look = partial(self._folders.is_replaced, path, is_expected=is_expected)
            if await self._looks.run(look):
                raise DataGone(path, self._node_name, _PUT_BACK)

    async def check_start(self, held: Held) -> None:
        """Fail if Compose runs the same service on this container's data."""
        if held.state is not HeldState.CREATED or held.task_id in self._without_data:
            return
        if self._board.silence:
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, self._board.silence)
        if found := await self._looks.run(self._engine.inspect, held.runtime_id):
            labels, points = found["Config"]["Labels"], found.get("Mounts") or ()
            await self._check_compose(
                labels.get("com.docker.stack.namespace"),
                labels[f"{container_spec.PREFIX}service"],
                _sources_of(point for point in points if point.get("RW")),
            )

    def _forget_started(self, task_id: TaskId) -> None:
        held = self._board.look(task_id)
        if held is None or held.state is not HeldState.CREATED:
            self._without_data.discard(task_id)

    async def _check_compose(self, stack: str | None, service: str, written: set[str]) -> None:
        """Fail if `docker compose` runs the same service on the same data.

        People try their project in the cluster while it still runs, and volumes have the same names
        there. Most databases are destroyed if two of them write the same files.
        """
        if stack is None or not written:
            return
        for container in await self._of_compose(stack, service):
            both = sorted(written & _sources_of(container.get("Mounts") or ()))
            data = await self._looks.run(_data_among, both)
            if not data:
                continue
            if await self._looks.run(self._engine.is_running, container["Id"]):
                name = container["Names"][0].removeprefix("/")
                message = (
                    f"the container {name} of `docker compose` on node {self._node_name} runs this "
                    f"service on the same data, {data[0]}: to stop the container for good, run "
                    f"{way_to_stop(name, has_standby=await self._is_any_pooled(data))} there"
                )
                # A move-in leaves `compose run` alone, and must fail soon to bring the app back.
                is_one_off = container["Labels"].get(f"{docker_labels.COMPOSE}.oneoff") == "True"
                raise (RuntimeFailure if is_one_off else DataInUse)(Reason.MOUNT_FAILED, message)

    async def _is_any_pooled(self, sources: Iterable[str]) -> bool:
        found = [await self._looks.run(self._engine.volume, x) for x in sources if not is_path(x)]
        return any(map(folders.in_group, filter(None, found)))

    async def _of_compose(self, stack: str | None, service: str, *labels: str) -> list[Json]:
        """Return the containers that Compose has for the stack's service, with further labels."""
        wanted = (f"project={stack}", f"service={service.removeprefix(f'{stack}_')}", *labels)
        filters = {"label": [f"{docker_labels.COMPOSE}.{label}" for label in wanted]}
        found = await self._looks.run(self._engine.containers, filters)
        # A task has these labels too if Compose has built its image.
        return [
            container
            for container in found
            if f"{container_spec.PREFIX}cluster" not in container["Labels"]
        ]

    async def _adopt(self, task: Task, labels: Mapping[str, str]) -> None:
        """Give a new slot the unnamed volumes of its stopped container of Compose."""
        number = f"container-number={task.slot or 1}"
        olds = await self._of_compose(task.stack, task.service_name, number, "oneoff=False")
        if not olds or await self._looks.run(self._engine.is_running, olds[0]["Id"]):
            return
        if RENEWAL in labels:
            return
        taken = {_use_of(container)[1] for container in await self._listed(labels, is_idle=False)}
        for at, name in _volumes_in(olds[0]).items():
            if container_spec.NAMELESS.fullmatch(name) and at not in taken:
                own = {**labels, container_spec.VOLUME_LABEL: at, STANDS_FOR: name}
                await self._changes.run(self._engine.add_volume, f"{task.name}.{name[:12]}", own)

    async def _check(self, mount: Mount, assignment: Assignment) -> list[str]:
        """Fail if an external or a kept volume is missing, or if a volume has other options.

        Return warnings about smaller differences.
        """
        found = await self._looks.run(self._engine.volume, str(mount.source))
        name = f"the volume {mount.source} on node {self._node_name}"
        if found is None:
            if mount.external:
                message = (
                    f"the external volume {mount.source!r} does not exist on node "
                    f"{self._node_name}: `docker volume create {mount.source}` there makes it"
                )
                raise RuntimeFailure(Reason.MOUNT_FAILED, message)
            if mount.source in assignment.kept_volumes:
                restore = f"Restore it with `meshswarm backup restore {mount.source}`"
                raise DataGone(str(mount.source), self._node_name, restore)
            return []
        if (folder := folders.in_group(found)) and not assignment.volume_group:
            message = (
                f"{name} shows {folder}, a former copy of a volume with a standby. `docker volume "
                f"rm {mount.source}` there frees the name, and leaves that folder as it is"
            )
            raise RuntimeFailure(Reason.MOUNT_FAILED, message)
        if differences := differences_of(mount, found):
            message = (
                f"{name} was made with other options: {'; '.join(differences)}. Its data stays: "
                f"give the new one another `name`, or remove it there with `docker volume rm "
                f"{mount.source}`"
            )
            raise RuntimeFailure(Reason.MOUNT_FAILED, message)
        if mount.external or not mount.labels:
            return []
        others = docker_labels.differences_of(mount.labels, found.get("Labels"))
        said = f"the volume {mount.source} keeps the labels that it was made with"
        return [f"{said}: {'; '.join(others)}"] if others else []

    async def _named(self, assignment: Assignment, mounts: Iterable[Mount]) -> list[Mount]:
        """Return these mounts with the volumes that the slot has already, or with names for new
        ones."""
        mounts = list(mounts)
        if not mounts:
            return []
        self.has_named = True
        task, labels = assignment.task, self._labels_for(assignment)
        await self._adopt(task, labels)
        known = await self._inherited(task, labels)
        named: list[Mount] = []
        for number, mount in enumerate(mounts):
            name = known.get(mount.target, f"{task.name}.{number}")
            own = labels | {container_spec.VOLUME_LABEL: mount.target}
            named.append(evolve(mount, source=name, labels=dict(mount.labels) | own))
        return named

    def _labels_for(self, assignment: Assignment) -> dict[str, str]:
        """Return the labels that all unnamed volumes of the task have."""
        task, renewal = assignment.task, renewal_of(assignment.spec)
        labels = self._ours | container_spec.slot_labels(task.service_id, task.slot)
        return labels | {RENEWAL: renewal} if renewal else labels

    async def _carry_over(self, assignment: Assignment) -> None:
        """Fill each volume that a deploy has just named with the data of the unnamed one."""
        task, spec = assignment.task, assignment.spec
        given = [
            x
            for x in spec.mounts
            if is_given_name(x.source or "", task.service_name, x.target, task.slot)
        ]
        if not (new := [mount for mount in given if mount.source not in assignment.kept_volumes]):
            return
        labels = self._labels_for(assignment)
        await self._adopt(task, labels)
        known = await self._inherited(task, labels)
        for mount in (mount for mount in new if mount.target in known):
            self._board.note_pull(task.id, f"copying the unnamed volume at {mount.target}")
            filling = Filling(self._engine, self._marked(mount), str(spec.image))
            old = Mount(kind=MountKind.VOLUME, source=known[mount.target], target=mount.target)
            try:
                await self._changes.run(filling.copy_from, old)
                if filling.has_new_folder and self.show_group is not None:
                    await self.show_group(assignment)
            except RuntimeFailure as failure:
                if failure.reason is Reason.IMAGE_NOT_FOUND:  # the caller pulls the image
                    raise
                said = f"the unnamed volume at {mount.target} cannot be copied into {mount.source}"
                raise RuntimeFailure(Reason.MOUNT_FAILED, f"{said}: {failure.message}") from failure
            finally:
                self._board.note_pull(task.id, "")

    async def _inherited(self, task: Task, labels: Mapping[str, str]) -> dict[str, str]:
        """Return the slot's volumes by their targets.

        If there are several, take that of the container that ran last, or else the newest. Leave
        out volumes of another task that should run beside this one.
        """
        wanted = (self._board.places() or {}).get((task.service_id, task.slot), frozenset())
        others = [held for held in self._board.all() if _is_beside(held, task)]
        containers = [
            await self._looks.run(self._engine.inspect, held.runtime_id) for held in others
        ]
        beside: set[str] = set()
        ended: list[Json] = []
        renewal = labels.get(RENEWAL, "")
        for held, container in zip(others, containers, strict=True):
            if container is not None and held.task_id in wanted:
                beside |= set(_volumes_in(container))
            elif container is not None and not container["State"]["StartedAt"].startswith(NEVER):
                ended.append(container)
        listed = sorted(await self._listed(labels, is_idle=False), key=lambda v: v["CreatedAt"])
        listed = [volume for volume in listed if _renewal(volume) == renewal]
        found = {_use_of(x)[1]: str(x["Labels"].get(STANDS_FOR, x["Name"])) for x in listed}
        ours = set(found.values())
        for container in sorted(
            (x for x in ended if _renewal(x["Config"]) == renewal), key=_ended_at
        ):
            volumes = _volumes_in(container).items()
            found |= {
                at: name
                for at, name in volumes
                if name in ours or container_spec.NAMELESS.fullmatch(name)
            }
        return {target: name for target, name in found.items() if target not in beside}

    async def _listed(self, labels: Mapping[str, str], *, is_idle: bool) -> list[Json]:
        filters = [f"{key}={value}" for key, value in labels.items()]
        return await self._looks.run(
            self._engine.volumes, [*filters, container_spec.VOLUME_LABEL], is_idle
        )


def _with_kept_paths(assignment: Assignment) -> tuple[TaskSpec, dict[str, str]]:
    """Return the spec in which the engine creates no path that has held data, and these paths by
    their spellings. The engine is asked, since the agent may not see the host's files."""
    mounts, kept = assignment.spec.mounts, filter(outlasts_reboot, assignment.kept_volumes)
    expected = set(filter(is_path, kept))
    marked = (evolve(m, create_host_path=False) if path_of(m) in expected else m for m in mounts)
    paths = {str(mount.source): path_of(mount) for mount in mounts if path_of(mount) in expected}
    paths |= {path: path for path in expected}
    return evolve(assignment.spec, mounts=tuple(marked)), paths


def _sources_of(points: Iterable[Json]) -> set[str]:
    """Return the volumes and host paths of these mounts. A tmpfs has neither."""
    return {source for point in points if (source := point.get("Name") or point.get("Source"))}


def _data_among(sources: Iterable[str]) -> list[str]:
    """Return the volumes and folders, without single files and sockets of the host."""
    return [source for source in sources if not posixpath.isabs(source) or Path(source).is_dir()]


def differences_of(mount: Mount, found: Json) -> list[str]:
    """Return how an existing volume differs from the options of the mount."""
    if mount.external or not (mount.driver or mount.driver_options):
        return []
    driver, differences = mount.driver or "local", []
    if driver != found["Driver"]:
        differences.append(f"its driver is {found['Driver']}, not {driver}")
    present: Mapping[str, Any] = {} if folders.in_group(found) else found.get("Options") or {}
    if driver != "local" and not present:  # some drivers do not report their options
        return differences
    present, wanted = (options_in_effect(driver, x) for x in (present, mount.driver_options))
    for key in sorted({*present, *wanted}):
        if present.get(key) != wanted.get(key):
            was, now = (quoted_or_unset(options.get(key)) for options in (present, wanted))
            differences.append(f"{key} is {was}, not {now}")
    return differences


def _is_beside(held: Held, task: Task) -> bool:
    return (held.service_id, held.slot) == (task.service_id, task.slot) and held.task_id != task.id


def _volumes_in(container: Json) -> dict[str, str]:
    """Return the names of a container's volumes by their paths in it."""
    points = container.get("Mounts") or ()
    return {point["Destination"]: point["Name"] for point in points if point["Type"] == "volume"}


def _ended_at(container: Json) -> tuple[bool, str]:
    """Sort containers by the time when they ended; running ones come last."""
    state = container["State"]
    return state["Status"] in _ALIVE, state["FinishedAt"]


def _renewal(described: Json) -> str:
    return str(described["Labels"].get(RENEWAL, ""))


def _use_of(volume: Json) -> tuple[Place, str]:
    """Return the slot and the target of an unnamed volume."""
    labels = volume["Labels"]
    service_id = ServiceId(labels.get(f"{container_spec.PREFIX}service_id", ""))
    return (service_id, descriptions.slot_of(labels)), labels[container_spec.VOLUME_LABEL]
