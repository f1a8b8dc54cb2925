"""Let the readers of a path start before the service that writes it, as with Compose."""

from collections.abc import Mapping

from attrs import evolve

from meshswarm.compose.attributes.located_value import Section
from meshswarm.model.host_data import data_paths, is_within, path_of
from meshswarm.model.service import ServiceSpec


def with_made_paths(
    specs: Mapping[str, ServiceSpec], sections: Mapping[str, Section]
) -> dict[str, ServiceSpec]:
    """Return the services, whose nodes create a read-only path that another service will fill.

    Any other read-only path must exist. So must one whose long form says `create_host_path: false`.
    """
    written = {
        path_of(mount)
        for spec in specs.values()
        for mount in spec.task.mounts
        if mount.create_host_path and not mount.read_only and path_of(mount) in data_paths(spec)
    }

    def made(spec: ServiceSpec, section: Section) -> ServiceSpec:
        short = {mount.target for mount, place in section.get("volumes", ()) if place.is_text}
        short &= {mount.target for mount in spec.task.mounts if mount.read_only}
        mounts = tuple(
            evolve(mount, create_host_path=True)
            if mount.target in short and any(is_within(path_of(mount), path) for path in written)
            else mount
            for mount in spec.task.mounts
        )
        return evolve(spec, task=evolve(spec.task, mounts=mounts))

    return {key: made(spec, sections[key]) if written else spec for key, spec in specs.items()}
