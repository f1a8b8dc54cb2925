"""Read what a service says about counting on one host, and write it as labels of the service.

Labels reach the cluster through Docker's API too, and changing them replaces no task.
"""

from attrs import evolve

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.notation import Rows, yes
from meshswarm.compose.attributes.value_types import list_of, text
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.host_data import SHARED_PATHS, TOGETHER, is_path, is_within, path_of, paths_in
from meshswarm.model.service import ServiceSpec


def shared_path(cursor: Cursor) -> str:
    """Read an absolute path that a label can list."""
    path = text(cursor)
    if not is_path(path) or "," in path:
        raise Unfit(f"must be an absolute path of the hosts without a comma, not `{path:.80}`")
    return path


ATTRIBUTES: Rows = (
    yes(
        "volumes.shared_paths",
        list_of(shared_path),
        "Absolute paths that are the same storage on all hosts, and so bind no task to a node",
    ),
)


def with_host_labels(spec: ServiceSpec, own: Section | None) -> ServiceSpec:
    """Return the service with the labels for `volumes.shared_paths` and `placement.together`."""
    volumes, placement = (own.get(key) if own else None for key in ("volumes", "placement"))
    if placement and placement.get("together") is False:
        spec = evolve(spec, labels={**spec.labels, TOGETHER: "false"})
    if volumes and (paths := volumes.get("shared_paths")):
        spec = evolve(spec, labels={**spec.labels, SHARED_PATHS: ",".join(filter(None, paths))})
        for folder in paths_in(spec, SHARED_PATHS):
            if not any(
                is_within(path_of(mount), folder) for mount in spec.task.mounts if path_of(mount)
            ):
                volumes.at("shared_paths").warn(f"the service mounts nothing of {folder:.80}")
    return spec
