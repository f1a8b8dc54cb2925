"""Look at, stop, start and remove the containers of Compose in one engine. All calls block."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from attrs import evolve, frozen

from meshswarm.agent.runtimes.docker.containers.spec import NAMELESS, PREFIX
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.descriptions import content_of
from meshswarm.agent.runtimes.docker.labels import COMPOSE
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.compose_projects.messages import MAX_ITEMS, OldContainer, Question, Sight
from meshswarm.ids import NodeId
from meshswarm.model.host_data import Content, PathLook, is_of_host, is_path
from meshswarm.model.task import Reason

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
    return OldContainer(
        id=found["Id"],
        name=found["Name"].lstrip("/"),
        service=labels.get(f"{COMPOSE}.service", ""),
        number=int(number) if number.isdecimal() else 1,
        is_running=found["State"]["Running"],
        restart=(policy["Name"] or "no", policy["MaximumRetryCount"]),
        folder=labels.get(f"{COMPOSE}.project.working_dir", ""),
        written={at: "" if NAMELESS.fullmatch(x) else x for at, x in _written(found).items()},
    )
