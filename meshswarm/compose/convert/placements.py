"""Read where tasks should run, and what they need there: rules, resources and devices."""

import re
from collections.abc import Collection
from typing import Any

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, section, text
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model import placement_text
from meshswarm.model.placement import Affinity, Placement, Strategy
from meshswarm.model.resources import DeviceRequest, Resources
from meshswarm.model.service import Mode

# --- preferences, rules between services, and devices ---------------------------------------------
# The names in rules are checked against the stack's services. Other names are taken for full names
# of services in other stacks.

MAX_PRIORITY = 1_000
MAX_DEVICES = 1_000
MAX_RULES = 100
"""The largest number of rules of one service about others."""

_PLATFORM = re.compile(r"[a-z0-9]+(/[a-z0-9_-]+(/v[0-9]+)?)?")


def spread_key(text: str) -> str:
    """Return a label such as `node.labels.zone`. Tasks are spread evenly over its values."""
    try:
        return placement_text.spread_key(text)
    except ValueError as error:
        raise NotRunnable(str(error)) from None


def platform(text: str) -> str:
    """Return `OS[/ARCH[/VARIANT]]` in lower case."""
    if not _PLATFORM.fullmatch(text.lower()):
        raise NotRunnable(f"`{text:.40}` is not a platform; write linux/amd64 or linux/arm64")
    return text.lower()


def device_count(cursor: Cursor) -> int:
    """Read a number of devices from 1, or `all`, which is returned as 0."""
    value = cursor.scalar()
    if value in ("all", -1, "-1"):  # `docker compose config` prints -1
        return 0
    if isinstance(value, str) and value.isdigit():
        value = int(value[:9])
    is_whole = isinstance(value, int) and not isinstance(value, bool)
    if not isinstance(value, int) or not is_whole or not 1 <= value <= MAX_DEVICES:
        kind = NotRunnable if is_whole else Unfit
        raise kind(f"must be `all`, or a number from 1 to {MAX_DEVICES}")
    return value


def rules(cursor: Cursor) -> tuple[tuple[str, bool, Cursor], ...]:
    """Read services with their places, each as a name or as `{service, required}`."""
    found: list[tuple[str, bool, Cursor]] = []
    for item in cursor.items():
        rule = applied(_long_rule if item.is_mapping else _short_rule, item)
        if rule is not None:
            service, is_required = rule
            found.append((service, is_required, item))
    if len(found) > MAX_RULES:
        cursor.fault(f"names {len(found)} services; at most {MAX_RULES} are allowed")
    return tuple(found)


def _short_rule(cursor: Cursor) -> tuple[str, bool]:
    return text(cursor), True


def _long_rule(cursor: Cursor) -> tuple[str, bool] | None:
    long = section(cursor)
    if long is None:
        return None
    if "service" not in long.values:
        if "service" not in long.places:
            cursor.fault("needs a `service`")
        return None
    return long.get("service"), long.get("required", True)


# --- to the model -------------------------------------------------------------------------------


def placement_of(
    deploy: Section, own: Section | None, stack: str, services: Collection[str]
) -> Placement:
    """Return the placement from `deploy.placement` and `x-meshswarm.placement`."""
    placed: Section | None = deploy.get("placement")
    extension: Section | None = own.get("placement") if own else None
    defaults = Placement()
    preferences = placed.get("preferences", ()) if placed else ()
    spread_over = tuple(
        key for preference in preferences if (key := _preference(preference)) is not None
    )
    if extension and "max_skew" in extension.places:
        mode: Mode = deploy.get("mode", Mode.REPLICATED)
        if mode.is_global:
            extension.at("max_skew").fault("a global service has one task on every node")
        elif not spread_over and not (placed and placed.is_wrong("preferences")):
            extension.at("max_skew").fault(
                "needs a label to go by, as in `deploy.placement: {preferences: "
                "[{spread: node.labels.zone}]}`"
            )
    return Placement(
        strategy=extension.get("strategy", defaults.strategy) if extension else defaults.strategy,
        spread_over=spread_over,
        max_skew=extension.get("max_skew", 0) if extension else 0,
        max_replicas_per_node=placed.get("max_replicas_per_node", 0) if placed else 0,
        affinities=(
            *_affinities(extension, "affinity", False, stack, services),
            *_affinities(extension, "anti_affinity", True, stack, services),
        ),
    )


def _preference(section: Section) -> str | None:
    if "spread" not in section.places:
        section.cursor.cannot_run("needs a `spread`: it is the only preference there is")
    key: str | None = section.get("spread")
    try:
        return None if key is None else placement_text.spread_key(key)
    except ValueError as error:  # Swarm accepts and ignores it
        section.at("spread").warn(f"has no effect: {error}")
        return None


def _affinities(
    extension: Section | None, key: str, is_apart: bool, stack: str, services: Collection[str]
) -> list[Affinity]:
    found: list[Affinity] = []
    for name, is_required, place in extension.get(key, ()) if extension else ():
        if any(rule.service == _full_name(name, stack, services) for rule in found):
            place.fault(f"names `{name:.80}` twice")
        full = _full_name(name, stack, services)
        found.append(Affinity(service=full, is_apart=is_apart, is_required=is_required))
    return found


def _full_name(name: str, stack: str, services: Collection[str]) -> str:
    return f"{stack}_{name}" if name in services else name


def devices_of(deploy: Section) -> tuple[DeviceRequest, ...]:
    """Return the devices that `generic_resources` and `devices` reserve."""
    resources: Section | None = deploy.get("resources")
    reserved: Section | None = resources.get("reservations") if resources else None
    if reserved is None:
        return ()
    wanted = [_generic(resource) for resource in reserved.get("generic_resources", ())]
    wanted += [_device(device) for device in reserved.get("devices", ())]
    return tuple(request for request in wanted if request is not None)


def _generic(section: Section) -> DeviceRequest | None:
    spec: Section | None = section.get("discrete_resource_spec")
    if spec is None:
        if "discrete_resource_spec" not in section.places:
            section.cursor.cannot_run("needs a `discrete_resource_spec`: {kind: gpu, value: 1}")
        return None
    if "kind" not in spec.places:
        spec.cursor.cannot_run("needs a `kind`")
    kind: str | None = spec.get("kind")
    return None if kind is None else DeviceRequest(kind=kind, count=spec.get("value", 1))


def _device(section: Section) -> DeviceRequest | None:
    capabilities: tuple[str, ...] = section.get("capabilities", ())
    if not capabilities:
        if not section.is_wrong("capabilities"):
            missing = "needs `capabilities`, such as [gpu]"
            is_there = "capabilities" in section.places
            (section.cursor.cannot_run if is_there else section.cursor.fault)(missing)
        return None
    if "count" in section.places and "device_ids" in section.places:
        section.at("count").fault("say either `count` or `device_ids`")
    options: dict[str, Any] = section.get("options", {})
    return DeviceRequest(
        kind=capabilities[0],
        count=section.get("count", 0),
        ids=section.get("device_ids", ()),
        driver=section.get("driver", ""),
        capabilities=capabilities,
        options=options,
    )


STRATEGIES = {strategy.value: strategy for strategy in Strategy}


# --- limits and reservations, from `deploy.resources` and from older attributes -------------------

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
