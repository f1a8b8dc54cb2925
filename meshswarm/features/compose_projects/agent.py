"""Hand a project of Compose over to the cluster, or give it back.

*Invariant:* only containers with the labels of the named project are touched, and none of them is
started while this node knows a task of the stack.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, cast

from attrs import evolve, frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers.spec import NAMELESS, PREFIX
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.descriptions import content_of
from meshswarm.agent.runtimes.docker.labels import COMPOSE
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, MeshswarmError, Unavailable, first_of
from meshswarm.features.compose_projects.messages import (
    HALT,
    LOOK,
    MAX_ITEMS,
    REMOVE,
    RESUME,
    Handover,
    OldContainer,
    Question,
    Sight,
)
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.host_data import Content, PathLook, is_of_host, is_path
from meshswarm.model.node import NodeDescription
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

LATE_S = 5.0
"""How long a deploy may still arrive here after its client has gone."""

LOOK_S = 1.0
"""How long a description of the node waits for the engine's list of containers."""

RESUME_TRIES = 40
PAUSE_S = 0.5
"""The stack's tasks and ports leave the node a moment after its removal."""

MAX_WRITERS = 16
"""How many containers of Compose each list of a node's description has at most."""

MAX_HANDOVERS = 16
"""How many projects may move in at once."""


class Projects:
    """Answers the calls of `messages`. `has_stack` says whether the cluster runs a stack, or
    returns None until the node knows. `file` keeps the handovers for the next agent."""

    def __init__(
        self,
        engine: ProjectEngine,
        has_stack: Callable[[str], bool | None],
        file: Path,
        files_obstacle: Callable[[], str],
    ) -> None:
        self._engine, self._has_stack, self._file = engine, has_stack, file
        self._files_obstacle = files_obstacle
        self._calls = Calls("compose", MAX_HANDOVERS)
        self._looks = Calls("second writers", 1)  # a mount that hangs must not block handovers
        self._writers: list[Writer] = []
        self._halted: dict[str, Handover] = {}
        """The projects whose client has neither resumed nor removed the containers."""
        self._abandoned: asyncio.Queue[Handover] = asyncio.Queue(MAX_HANDOVERS)
        with suppress(FileNotFoundError, codec.Undecodable):
            for handover in codec.decode(file.read_bytes(), list[Handover], lenient=True):
                self._halted[handover.project] = handover
                self._abandoned.put_nowait(handover)

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the managers on this endpoint."""
        serve_call(endpoint, LOOK, self._look)
        serve_stream(endpoint, HALT, self._halt)
        serve_call(endpoint, RESUME, self._answer_resume)
        serve_call(endpoint, REMOVE, self._remove)

    async def described(self, facts: NodeDescription) -> NodeDescription:
        """Return the description with the containers in which Compose runs a stack's services."""
        if not facts.engine_version:
            return facts
        with suppress(TimeoutError, MeshswarmError):  # the last answer holds until the next look
            async with asyncio.timeout(LOOK_S):
                self._writers = await self._looks.run(self._engine.writers)
        second = [writer for writer in self._writers if writer.is_second]
        others = (x for x in self._writers if not x.is_second and x.project not in self._halted)
        doubles = [writer for writer in others if self._has_stack(writer.project)]
        return evolve(
            facts,
            second_writers={writer.name: writer.service for writer in second[:MAX_WRITERS]},
            compose_doubles={writer.name: writer.service for writer in doubles[:MAX_WRITERS]},
        )

    async def run(self) -> None:
        """Until cancelled, restart each halted project whose client left before deploying."""
        with closing(self._engine):
            while True:
                handover = await self._abandoned.get()
                await asyncio.sleep(LATE_S)
                if self._halted.get(handover.project) is handover:
                    await self._give_back(handover)

    async def _give_back(self, handover: Handover) -> None:
        while self._has_stack(handover.project) is None:  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(PAUSE_S)
        try:
            if not self._has_stack(handover.project):
                await self._resume(handover)
        except MeshswarmError as error:
            log.error("project=%s does not start again: %s", handover.project, error.message)
        self._forget(handover)

    def _forget(self, handover: Handover) -> None:
        if self._halted.pop(handover.project, None) is not None:
            self._save()

    def _save(self) -> None:
        if self._halted:
            replace_file(self._file, codec.encode(list(self._halted.values())))
        else:
            self._file.unlink(missing_ok=True)

    async def _look(self, request: Request) -> Reply:
        question = codec.structure(request.body, Question, lenient=True)
        sight = await self._calls.run(self._engine.sight, question)
        if question.project:
            sight = evolve(sight, files_obstacle=await self._calls.run(self._files_obstacle))
        return Reply(None, (codec.encode(sight),))

    async def _halt(self, request: Request) -> AsyncIterator[Chunk]:
        handover = await self._checked(request)
        if len(self._halted) >= MAX_HANDOVERS:
            raise Unavailable(f"{MAX_HANDOVERS} projects are moving in", hint="try again later")
        if handover.project in self._halted:
            raise Conflict(f"another `up` is moving {handover.project} in", hint="wait for its end")
        self._halted[handover.project] = handover
        try:
            self._save()
            for wave in reversed(handover.waves):
                await self._each(self._engine.halt, wave)
            yield Chunk()
            await asyncio.Event().wait()
        finally:
            if not any(container.is_running for wave in handover.waves for container in wave):
                self._forget(handover)
            if self._halted.get(handover.project) is handover:
                self._abandoned.put_nowait(handover)

    async def _answer_resume(self, request: Request) -> Reply:
        handover = await self._checked(request)
        await self._resume(handover)
        self._forget(handover)
        return Reply(None)

    async def _resume(self, handover: Handover) -> None:
        for tries_left in reversed(range(RESUME_TRIES)):
            try:
                if self._has_stack(handover.project):
                    raise Conflict(f"the stack {handover.project} still runs")
                for wave in handover.waves:
                    await self._each(self._engine.resume, wave)
                return
            except MeshswarmError:
                if not tries_left:
                    raise
            await asyncio.sleep(PAUSE_S)

    async def _remove(self, request: Request) -> Reply:
        handover = await self._checked(request)
        self._forget(handover)
        await self._each(
            self._engine.discard, [container for wave in handover.waves for container in wave]
        )
        return Reply(None)

    async def _checked(self, request: Request) -> Handover:
        """Return the request. Raises `Conflict` unless it names the project's containers."""
        handover: Handover = codec.structure(request.body, Handover, lenient=True)
        present = await self._calls.run(self._engine.of_project, handover.project)
        if {container.id for container in present} != {
            container.id for wave in handover.waves for container in wave
        }:
            raise Conflict(f"the containers of the project {handover.project} have changed")
        return handover

    async def _each(
        self, work: Callable[[OldContainer], None], wave: Iterable[OldContainer]
    ) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for container in wave:
                    group.create_task(
                        self._calls.finish(work, container), name=f"move {container.name}"
                    )
        except ExceptionGroup as errors:
            raise first_of(errors) from errors


# --- the containers of Compose in one engine (all calls block) ------------------------------------

USUAL_STOP_S = 10
"""The time that an engine gives a container without `stop_grace_period`."""


@frozen
class Writer:
    """A running container of Compose that has data."""

    name: str
    project: str
    service: str
    """The name that its service would have in the cluster."""
    is_second: bool
    """Whether a task of that service writes the same data. Other services may share it."""


class ProjectEngine(Engine):
    """An engine with the calls that moving in needs. `look_at` examines a path of its host."""

    def __init__(self, host: str, node_id: NodeId, look_at: Callable[[Path], PathLook]) -> None:
        super().__init__(host, pool_size=16)
        self._node_id, self._look_at = node_id, look_at

    def sight(self, question: Question) -> Sight:
        """Return what the engine has of the project and the volumes."""
        containers = self.of_project(question.project) if question.project else []
        paths = {
            path for container in containers for path in container.written.values() if is_path(path)
        }
        looks = {path: self._look(path, path) for path in paths}
        looks |= dict.fromkeys(question.volumes, PathLook(content=Content.NOTHING))
        users: dict[str, dict[str, str]] = {}
        for volume in filter(None, map(self.volume, question.volumes)):
            name = volume["Name"]
            if folders.is_plain(volume):
                looks[name] = self._look(volume["Mountpoint"], volume["CreatedAt"])
            users[name] = {
                container["Names"][0].lstrip("/"): labels.get(f"{COMPOSE}.project", "")
                for container in self.containers({"volume": [name]})[:MAX_ITEMS]
                if f"{PREFIX}cluster" not in (labels := container.get("Labels") or {})
            }
        own = [f"{PREFIX}node={self._node_id}", f"com.docker.stack.namespace={question.project}"]
        services = {
            container["Labels"][f"{PREFIX}service"] for container in self.containers({"label": own})
        }
        return Sight(
            containers=tuple(containers), looks=looks, users=users, services=tuple(sorted(services))
        )

    def _look(self, path: str, identity: str) -> PathLook:
        """Return what lies in a folder of the engine. Assume data if the agent cannot see it."""
        with suppress(Unavailable):
            if (found := self._look_at(Path(path))).content is not Content.NOTHING:
                return found
        return PathLook(content=Content.DATA, identity=identity)

    def of_project(self, project: str) -> list[OldContainer]:
        """Return the containers of the project's services, without those of `compose run`."""
        labels = [f"{COMPOSE}.project={project}", f"{COMPOSE}.oneoff=False"]
        listed = self.containers({"label": labels})
        if len(listed) > MAX_ITEMS:
            raise Conflict(f"the project {project} has more than {MAX_ITEMS:,} containers")
        theirs = (
            container["Id"] for container in listed if f"{PREFIX}cluster" not in container["Labels"]
        )
        found = (
            self._with_image(container) for container in map(self.inspect, theirs) if container
        )
        return sorted(found, key=lambda container: container.name)

    def _with_image(self, found: Json) -> OldContainer:
        """Return the inspected container, with the facts about its image."""
        image, named = (self.image(x) or {} for x in (found["Image"], found["Config"]["Image"]))
        digests = tuple(digest.partition("@")[2] for digest in image.get("RepoDigests") or ())
        if not digests and self.traits().has_containerd_store:
            digests = (found["Image"],)  # an image without a name has its digest only as its id
        is_outdated = bool(named.get("RepoDigests")) and content_of(named) != content_of(image)
        return evolve(
            _old(found), digests=digests, content=content_of(image), is_outdated=is_outdated
        )

    def writers(self) -> list[Writer]:
        """Return the running containers of Compose that can write to a volume or folder."""
        running = self.containers({"label": [f"{COMPOSE}.oneoff=False"], "status": ["running"]})
        theirs = [
            container for container in running if f"{PREFIX}cluster" not in container["Labels"]
        ]
        if not any(map(_written, theirs)):
            return []
        tasks = self.containers({"label": [f"{PREFIX}node={self._node_id}"], "status": ["running"]})
        used = {
            (task["Labels"].get(f"{PREFIX}service"), data)
            for task in tasks
            for data in _written(task).values()
        }
        found = []
        for container in theirs:
            project = container["Labels"].get(f"{COMPOSE}.project", "")
            service = f"{project}_{container['Labels'].get(f'{COMPOSE}.service', '')}"
            if written := list(filter(_is_volume_or_folder, _written(container).values())):
                is_second = any((service, data) in used for data in written)
                found.append(Writer(container["Names"][0].lstrip("/"), project, service, is_second))
        return sorted(found, key=lambda writer: writer.name)

    def halt(self, container: OldContainer) -> None:
        """Stop the container, and turn its restart policy off so that it stays stopped."""
        with self._changes(Reason.STOP_FAILED) as client:
            client.update_container(container.id, restart_policy=cast(Any, {"Name": "no"}))
            stop_s = client.inspect_container(container.id)["Config"].get("StopTimeout")
            client.stop(container.id, timeout=USUAL_STOP_S if stop_s is None else stop_s)

    def resume(self, container: OldContainer) -> None:
        """Undo `halt`."""
        name, attempts = container.restart
        policy: Any = {"Name": name, "MaximumRetryCount": attempts}
        with self._changes(Reason.START_FAILED) as client:
            client.update_container(container.id, restart_policy=policy)
            if container.is_running:
                client.start(container.id)

    def discard(self, container: OldContainer) -> None:
        """Remove a stopped container, and leave all its volumes."""
        with self._changes(Reason.STOP_FAILED) as client:
            client.remove_container(container.id, v=False)


def _is_volume_or_folder(source: str) -> bool:
    try:
        return not is_path(source) or Path(source).is_dir()
    except OSError:
        return True  # the agent may not look at it, so assume the worse case


def _written(container: Json) -> dict[str, str]:
    """Return the volume or host path at each path to which the container can write."""
    written: dict[str, str] = {}
    for mount in (mount for mount in container["Mounts"] or () if mount["RW"]):
        if mount["Type"] == "volume":
            written[mount["Destination"]] = mount["Name"]
        elif mount["Type"] == "bind" and not is_of_host(mount["Source"]):
            written[mount["Destination"]] = mount["Source"]
    return written


def _old(found: Json) -> OldContainer:
    labels, policy = found["Config"]["Labels"], found["HostConfig"]["RestartPolicy"]
    number = labels.get(f"{COMPOSE}.container-number", "")
    is_unused = found["State"].get("Status") in ("created", "configured")  # the latter in Podman
    return OldContainer(
        id=found["Id"],
        name=found["Name"].lstrip("/"),
        service=labels.get(f"{COMPOSE}.service", ""),
        number=int(number) if number.isdecimal() else 1,
        is_running=found["State"]["Running"],
        restart=(policy["Name"] or "no", policy["MaximumRetryCount"]),
        folder=labels.get(f"{COMPOSE}.project.working_dir", ""),
        written={at: "" if NAMELESS.fullmatch(x) else x for at, x in _written(found).items()},
        hostname="" if is_unused else found["Config"].get("Hostname", ""),
    )
