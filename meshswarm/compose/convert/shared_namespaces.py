"""Let services share namespaces and folders as they would on one host."""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from attrs import evolve, frozen

from meshswarm.compose.attributes.located_value import Section
from meshswarm.compose.convert.dependencies import Wait, missing
from meshswarm.compose.convert.project_files import FolderUse, name_of
from meshswarm.model.file import FileUse
from meshswarm.model.service import Condition, RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind

# --- `service:NAME` and `container:NAME` in `network_mode`, `pid` and `ipc` -----------------------
# A service then shares the network, processes or memory of another one. Each of its tasks runs
# beside the task with the same slot of the other service, and starts after it.

_ATTRIBUTES = ("network_mode", "pid", "ipc")
"""The attributes that may name another service."""

_ENGINES_REFUSE = {
    "ports": "publish them on `{0}`, whose network it is",
    "expose": "write it on `{0}`, whose network it is",
    "hostname": "write it on `{0}`, whose name it has",
    "mac_address": "write it on `{0}`, whose network it is",
    "dns": "write it on `{0}`, whose name servers it has",
    "extra_hosts": "write it on `{0}`, whose names it knows",
}
"""The attributes that no engine accepts with another container's network.

The text says what to do instead.
"""

_JOBS_SHARE_NOTHING = {
    "network_mode": "cannot share a network yet; name the `networks` in which it finds the other "
    "service by name",
    "pid": "cannot run beside a service yet; remove the key",
    "ipc": "cannot run beside a service yet; remove the key",
}

_WITHOUT_EFFECT = ("dns_opt", "dns_search")

_JOINABLE = ("host", "shareable")
"""The values of `ipc` with which other containers can share a container's memory."""


@frozen(kw_only=True)
class NamespaceOwner:
    """The owner of what is shared: a service of the file, or a container by its name."""

    name: str
    is_container: bool = False


def owner_in(word: str) -> NamespaceOwner | None:
    """Return the owner that `service:NAME` or `container:NAME` names; None for other words."""
    kind, _, name = word.partition(":")
    if not name or kind not in ("service", "container"):
        return None
    return NamespaceOwner(name=name, is_container=kind == "container")


def owners(sections: Mapping[str, Section]) -> dict[str, Wait]:
    """Return a dependency for each service that shares something: on the service that owns it.

    The names are those of the file. Missing owners are reported, and different owners for one
    service.
    """
    containers = {
        section.get("container_name", key): key for key, section in sorted(sections.items())
    }
    found: dict[str, Wait] = {}
    for key, section in sections.items():
        for shared in _shared_in(section):
            wait = _wait(section, shared, sections, containers)
            if wait is None:
                continue
            if shared == "network_mode":
                _check_beside(section, wait.key)
            first = found.setdefault(key, wait)
            if first.key != wait.key:
                before = first.place.path.rpartition(".")[2]
                wait.place.cannot_run(
                    f"`{before}` names `{first.key:.80}` and this `{wait.key:.80}`, but a task can "
                    "run beside one other only: name the same service in both"
                )
    return found


def _shared_in(section: Section) -> list[str]:
    """Return the attributes that name another service or container."""
    return [key for key in _ATTRIBUTES if isinstance(section.get(key), NamespaceOwner)]


def _wait(
    section: Section, shared: str, sections: Mapping[str, Section], containers: Mapping[str, str]
) -> Wait | None:
    """Return the dependency on the service that owns what is shared.

    If there is no such service, report that and return None.
    """
    owner: NamespaceOwner = section.get(shared)
    place = section.at(shared)
    name = containers.get(owner.name, owner.name) if owner.is_container else owner.name
    wait = Wait(key=name, place=place, condition=Condition.STARTED, is_required=True, restarts=True)
    if name in sections:
        return wait
    if owner.is_container:
        place.cannot_run(
            f"no service here has the container `{name:.80}`, and nothing says on which node "
            "another one runs: make it a service of this file, and write `service:NAME`"
        )
    else:
        place.fault(missing(wait))
    return None


def refuse_in_jobs(sections: Mapping[str, Section]) -> None:
    """Report jobs that share something of a service."""
    for section in sections.values():
        for shared in _shared_in(section):
            section.at(shared).cannot_run(f"a job {_JOBS_SHARE_NOTHING[shared]}")


def _check_beside(section: Section, owner: str) -> None:
    """Report attributes that belong to the service whose network is shared."""
    for key, instead in _ENGINES_REFUSE.items():
        if section.get(key):
            section.at(key).cannot_run(
                f"does not go with this `network_mode`: {instead.format(owner)}"
            )
    for key in _WITHOUT_EFFECT:
        if key in section.places:
            section.at(key).warn(f"`{key}` has no effect: it has the name servers of `{owner}`")


def with_owners(
    specs: Mapping[str, ServiceSpec],
    sections: Mapping[str, Section],
    owners: Mapping[str, Wait],
) -> dict[str, ServiceSpec]:
    """Return the services with the full names of the services whose network, processes or memory
    they share.

    Report an error if a task would have no task of the other service on its node.
    """
    found = dict(specs)
    for key, wait in owners.items():
        spec, owner = found[key], found[wait.key]
        shared = _shared_in(sections[key])
        if fault := _unfit(spec, owner, wait.key, shared[0]):
            wait.place.cannot_run(fault)
        task = evolve(
            spec.task,
            network_service=owner.name if "network_mode" in shared else None,
            pid_service=owner.name if "pid" in shared else None,
            ipc_service=owner.name if "ipc" in shared else None,
        )
        found[key] = evolve(spec, task=task)
        if "ipc" in shared:
            found[wait.key] = _shareable(key, found[wait.key], sections[wait.key], wait)
    return found


def _shareable(key: str, owner: ServiceSpec, section: Section, wait: Wait) -> ServiceSpec:
    """Return the owner as a service whose memory others can share.

    Engines keep a container's memory private unless told otherwise.
    """
    said: str | NamespaceOwner = section.get("ipc", "")
    if isinstance(said, NamespaceOwner) or said in _JOINABLE:
        return owner
    if said:
        wait.place.cannot_run(
            f"`{wait.key:.80}` keeps its memory to itself: write `ipc: shareable` there"
        )
        return owner
    wait.place.warn(
        f"`{wait.key:.80}` gets `ipc: shareable`, because `{key:.80}` shares its memory"
    )
    options = {**owner.task.options, "ipc": "shareable"}
    return evolve(owner, task=evolve(owner.task, options=options))


def _unfit(spec: ServiceSpec, owner: ServiceSpec, name: str, shared: str) -> str:
    if spec.mode.is_job or owner.mode.is_job:
        who = "a job" if spec.mode.is_job else f"`{name}`, a job,"
        return f"{who} {_JOBS_SHARE_NOTHING[shared]}"
    if owner.task.runtime is RuntimeKind.PROCESS:
        whose = "in its host's network" if shared == "network_mode" else "of its host"
        return f"`{name}` is a plain process {whose}: write `{shared}: host`"
    if spec.mode is not owner.mode:
        return (
            f"its `deploy.mode` is {spec.mode.value} and that of `{name}` {owner.mode.value}: "
            "each of its tasks needs a task of the other service beside it, so write the same for "
            "both"
        )
    if spec.replicas > owner.replicas:
        return (
            f"it has {spec.replicas} replicas and `{name}` {owner.replicas}: each of its tasks "
            f"needs a task of `{name}` beside it, so give `{name}` as many"
        )
    return ""


# --- a folder of the project and a part of it, which show the same files --------------------------
# The part is mounted as a `subpath` of the outer folder's volume. Data that a cluster has already
# stays in its volume: the names that the cluster knows decide before the Compose file does.


def with_shared_folders(
    spec: StackSpec, folders: Sequence[FolderUse], known: Container[str] = ()
) -> StackSpec:
    """Return the stack with each folder in its volume. `known` are volumes and configs in use."""

    def shared(service: ServiceSpec) -> ServiceSpec:
        for use in folders:
            if use.service == service.name:
                outer = _outer(spec.name, use, folders, known)
                parts = _part(spec.name, use, outer, folders) if outer else (use.mounts, use.files)
                service = replaced(service, use.mount.target, use.targets, *parts)
        return service

    return with_services(spec, shared)


def kept_apart(stack: str, folders: Sequence[FolderUse], known: Container[str]) -> dict[str, str]:
    """Return the folders that do not share the files of an outer one, each with that one."""
    homes = {use.path: _outer(stack, use, folders, known) or use.path for use in folders}
    return {
        path: outer
        for path in homes
        for outer in _around(path)
        if outer in _written(folders) and homes[outer] != homes[path]
    }


def with_services(spec: StackSpec, change: Callable[[ServiceSpec], ServiceSpec]) -> StackSpec:
    """Return the stack with the change applied to its services, and to those of its jobs."""
    jobs = tuple(evolve(job, service=change(job.service)) for job in spec.jobs)
    return evolve(spec, services=tuple(map(change, spec.services)), jobs=jobs)


def _outer(stack: str, use: FolderUse, folders: Sequence[FolderUse], known: Container[str]) -> str:
    """Return the folder whose volume has this one; empty if this one stands alone."""
    written = _written(folders)
    around = [path for path in _around(use.path) if use.is_written or path in written]
    used = [path for path in around if name_of(stack, path) in known]
    if name_of(stack, use.path) in known and (use.is_written or used):
        return ""
    return used[0] if used else next((path for path in reversed(around) if path in written), "")


def _around(path: str) -> Iterator[str]:
    """Yield the folders around a path, the nearest first.

    Services that mount the whole project, as for development, rarely mean the folders in it.
    """
    return (str(parent) for parent in PurePosixPath(path).parents if parent.name not in ("", ".."))


def _written(folders: Sequence[FolderUse]) -> dict[str, FolderUse]:
    return {use.path: use for use in folders if use.is_written}


def _part(
    stack: str, use: FolderUse, outer: str, folders: Sequence[FolderUse]
) -> tuple[tuple[Mount, ...], tuple[FileUse, ...]]:
    """Return the mount of a part, with the outer folder's content: either task may start first."""
    whole, target = _written(folders).get(outer), use.mount.target
    mount = Mount(
        kind=MountKind.VOLUME,
        source=name_of(stack, outer),
        target=target,
        read_only=use.mount.read_only,
        no_copy=True,
        subpath=use.path.removeprefix(f"{outer}/"),
        project_path=outer,
        content=whole.mounts[0].content if whole else "",
    )
    return (mount,), tuple(
        evolve(file_use, target=target) for file_use in (whole.files if whole else ())
    )


def replaced(
    service: ServiceSpec,
    target: str,
    targets: Sequence[str],
    mounts: Iterable[Mount],
    files: Iterable[FileUse],
) -> ServiceSpec:
    """Return the service with these mounts and files at `target`, in the order of `targets`."""

    def place(one: Mount | FileUse) -> int:
        return targets.index(one.target) if one.target in targets else -1

    task = service.task
    mounts = sorted(
        [*(mount for mount in task.mounts if mount.target != target), *mounts], key=place
    )
    files = sorted([*(use for use in task.files if use.target != target), *files], key=place)
    return evolve(service, task=evolve(task, mounts=tuple(mounts), files=tuple(files)))
