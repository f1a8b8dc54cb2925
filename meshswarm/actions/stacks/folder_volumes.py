"""Fit the mounts of a project's folders to the data that the cluster has, and say where it lies.

Pure.
"""

from collections.abc import Collection, Container, Iterable, Iterator

from attrs import evolve

from meshswarm.compose.convert.project_files import Writable, name_of
from meshswarm.compose.convert.shared_namespaces import (
    kept_apart,
    replaced,
    with_services,
    with_shared_folders,
)
from meshswarm.compose.load import Loaded
from meshswarm.formats.wording import listed
from meshswarm.model.given_names import with_kept_names
from meshswarm.model.image import ProjectPath
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import SENT_LABEL, UNSENT, Mount, MountKind
from meshswarm.reports.wording import node_name
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import View


def with_kept_folders(view: View, loaded: Loaded) -> StackSpec:
    """Return the stack with each folder in its present volume, and with its present content.

    A large folder that no task has started on keeps `UNSENT`, unless it was sent before.
    """
    name, holders = loaded.spec.name, holders_of(view)
    sent = {
        (mount.kind, mount.project_path): mount.content
        for spec in present_specs(view, name)
        for mount in spec.task.mounts
        if mount.content
    }

    def with_content(mount: Mount) -> Mount:
        content = sent.get((mount.kind, mount.project_path))
        if mount.content != UNSENT or (content is None and mount.source not in holders):
            return mount
        path = mount.project_path if content or mount.subpath else ""
        return evolve(mount, content=content or "", project_path=path)

    def kept(spec: ServiceSpec) -> ServiceSpec:
        if (present := view.service_named(spec.name)) is not None:
            spec = with_kept_data(spec, present.spec, _kept_paths(loaded, spec), holders)
            spec = _with_kept_versions(spec, present.spec)
            spec = with_kept_names(spec, present.spec)
        mounts = tuple(map(with_content, spec.task.mounts))
        return evolve(spec, task=evolve(spec.task, mounts=mounts))

    return with_services(
        with_shared_folders(loaded.spec, loaded.folders, _known(view, loaded)), kept
    )


def _with_kept_versions(spec: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """Return the spec with the versions of folders that it has now. Only a deploy sends edits."""
    keys = {f"{SENT_LABEL}{mount.source}" for mount in spec.task.mounts}
    kept = {key: mark for key, mark in present.task.labels.items() if key in keys}
    return (
        evolve(spec, task=evolve(spec.task, labels={**spec.task.labels, **kept})) if kept else spec
    )


def with_kept_data(
    spec: ServiceSpec,
    present: ServiceSpec,
    writable: Iterable[Writable],
    filled: Container[str | None] = (),
) -> ServiceSpec:
    """Return the new spec, but with the present mounts of all paths that services may write.

    A mounted path of the host stays mounted. A volume keeps the archive that fills it, except a
    large one for a volume that is not `filled`. Edits reach the volume by `actions.folders`.
    """
    for folder in writable:
        if folder.service != spec.name:
            continue
        target, had = folder.mount.target, present.task
        now = [mount for mount in spec.task.mounts if mount.target == target]
        kept = [mount for mount in had.mounts if mount.target == target]
        is_same_volume = bool(now) and _volumes(now) == _volumes(kept)
        is_due = any(mount.content and mount.source not in filled for mount in now)
        if kept == [folder.mount] or (is_same_volume and not is_due):
            files = (use for use in had.files if use.target == target)
            spec = replaced(spec, target, folder.targets, kept, files)
    return spec


def _volumes(mounts: Iterable[Mount]) -> list[tuple[str | None, str, bool]]:
    return [(mount.source, mount.subpath, mount.read_only) for mount in mounts]


def _kept_paths(loaded: Loaded, spec: ServiceSpec) -> Iterator[Writable]:
    """Yield the paths that services may write, and the parts of them that this one only reads."""
    yield from loaded.writable
    parts = {mount.target for mount in spec.task.mounts if mount.is_part_of_folder}
    for use in loaded.folders:
        if use.mount.target in parts and not use.is_written:
            yield Writable(service=use.service, mount=use.mount, targets=use.targets)


def holders_of(view: View) -> dict[str | None, set[str]]:
    """Return the names of the nodes on which tasks have used each volume."""
    found: dict[str | None, set[str]] = {}
    for row in view.held_volumes.values():
        for volume, node_id in places_of(row).items():
            found.setdefault(volume, set()).add(node_name(view, node_id) or node_id)
    return found


def nodes_running_on(view: View, stack: str, volume: str) -> set[str]:
    """Return the nodes on which the stack's tasks have started with the volume, recorded or not."""
    return {
        node_name(view, task.node_id) or task.node_id
        for service in view.services_of(stack)
        for task in view.tasks_of(service.id)
        if task.node_id and task.status.started_at_ms is not None
        if any(mount.source == volume for mount in view.spec_of(task).task.mounts)
    }


def present_specs(view: View, stack: str) -> list[ServiceSpec]:
    """Return the specs of the stack's services and jobs in the cluster."""
    specs = (
        *(service.spec for service in view.services.values()),
        *(job.spec.service for job in view.jobs.values()),
    )
    return [spec for spec in specs if spec.stack == stack]


def _known(view: View, loaded: Loaded) -> set[str]:
    """Return the names of the volumes and configs that folders must stay in."""
    tasks = [spec.task for spec in present_specs(view, loaded.spec.name)]
    known = {*holders_of(view), *(mount.source for task in tasks for mount in task.mounts)}
    known |= {use.source for task in tasks for use in task.files}
    return {name for name in known if name}


def folder_volumes(loaded: Loaded, stack: StackSpec) -> dict[str, ProjectPath]:
    """Return the volumes that the stack has in place of folders, each with its folder."""
    mounted = {mount.source for mount in mounts_in(stack) if mount.kind is MountKind.VOLUME}
    paths = {name_of(stack.name, use.path): use.path for use in loaded.folders if use.is_written}
    return {
        volume: ProjectPath(stack=stack.name, path=path)
        for volume, path in paths.items()
        if volume in mounted
    }


def new_volumes(view: View, loaded: Loaded, stack: StackSpec) -> dict[str, ProjectPath]:
    """Return those of the `folder_volumes` that no task has used."""
    holders = holders_of(view)
    return {
        name: path for name, path in folder_volumes(loaded, stack).items() if name not in holders
    }


def mounts_in(stack: StackSpec) -> list[Mount]:
    """Return the mounts of all services and jobs."""
    specs = (*stack.services, *(job.service for job in stack.jobs))
    return [mount for spec in specs for mount in spec.task.mounts]


def whereabouts(volume: str, folder: ProjectPath, nodes: Collection[str]) -> str:
    """Return a sentence about where a folder's data lies, or will lie if `nodes` is empty."""
    where = f"lies in the volume {volume} on {listed(sorted(nodes))}"
    if not nodes:
        where = f"will lie in the volume {volume}, on the node that runs its service"
    return f"the data of {folder} {where}; the app's writes do not reach this host"


def warnings_of_parts(view: View, loaded: Loaded) -> Iterator[str]:
    """Yield a sentence for each folder that does not share the files of the folder around it."""
    for path, outer in kept_apart(loaded.spec.name, loaded.folders, _known(view, loaded)).items():
        yield (
            f"`{path}` is kept apart from `{outer}`, since it was deployed by itself before: "
            f"changes in one do not reach the other. To share them, mount `{outer}` in both "
            "places"
        )
