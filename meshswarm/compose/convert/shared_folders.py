"""Let services that mount a folder of the project and a part of it see the same files.

The part is mounted as a `subpath` of the outer folder's volume. Data that a cluster has already
stays in its volume: the names that the cluster knows decide before the Compose file does.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from pathlib import PurePosixPath

from attrs import evolve

from meshswarm.compose.convert.project_files import FolderUse, name_of
from meshswarm.model.file import FileUse
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind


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
