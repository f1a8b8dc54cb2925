"""Read limits and reservations from `deploy.resources` and from older attributes."""

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.model.resources import Resources

_OLDER = {
    "limits": {"cpus": "cpus", "memory": "mem_limit", "pids": "pids_limit"},
    "reservations": {"memory": "mem_reservation"},
}
"""The attributes of services that mean the same as one under `deploy.resources`."""


def of_task(service: Section, deploy: Section) -> tuple[Resources, Resources]:
    """Return the limits and the reservations of each task."""
    limits, reservations = (
        _found(service, deploy, "limits"),
        _found(service, deploy, "reservations"),
    )
    for key, reserved, limit in (
        ("cpus", reservations.nano_cpus, limits.nano_cpus),
        ("memory", reservations.memory_bytes, limits.memory_bytes),
    ):
        if limit and reserved > limit:
            _place(service, deploy, "reservations", key).cannot_run(
                "reserves more than `limits` allows"
            )
    return limits, reservations


def _found(service: Section, deploy: Section, part: str) -> Resources:
    section = _part(deploy, part)
    values = dict(section.values) if section else {}
    for key, older in _OLDER[part].items():
        if older not in service.values:
            continue
        given = service.get(older)
        if values.get(key, given) != given:
            service.at(older).fault(f"differs from `deploy.resources.{part}.{key}`")
        values[key] = given
    return Resources(
        nano_cpus=values.get("cpus", 0),
        memory_bytes=values.get("memory", 0),
        pids=max(0, values.get("pids", 0)),
    )


def _part(deploy: Section, part: str) -> Section | None:
    resources: Section | None = deploy.get("resources")
    return resources.get(part) if resources else None


def _place(service: Section, deploy: Section, part: str, key: str) -> Cursor:
    """Return the place where the value is written."""
    section = _part(deploy, part)
    if section is not None and key in section.places:
        return section.at(key)
    return service.at(_OLDER[part].get(key, key))
