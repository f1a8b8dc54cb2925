"""Read `depends_on` and `profiles`: which services are deployed, and in which order they start."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import evolve, frozen

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, section, text
from meshswarm.compose.source import yaml_source
from meshswarm.model.host_data import data_paths, is_within, path_of
from meshswarm.model.job import is_cron_job
from meshswarm.model.service import (
    Condition,
    Dependency,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
)

MAX_DEPENDENCIES = 100
"""The largest number of services that one service may wait for."""

ONCE = RestartPolicy(condition=RestartCondition.NONE)
"""The restart policy of a service that others wait for, unless its file names one."""

CONDITIONS = {condition.value: condition for condition in Condition}


@frozen(kw_only=True)
class Wait:
    """An entry of `depends_on`, with names as they are written in the file."""

    key: str
    place: Cursor
    condition: Condition
    is_required: bool
    restarts: bool


def waits(cursor: Cursor) -> tuple[Wait, ...]:
    """Read a list of names, or `NAME: {condition, restart, required}`."""
    found = _short(cursor) if cursor.is_list else _long(cursor)
    once: dict[str, Wait] = {}
    for wait in found:
        if wait.key in once:
            wait.place.fault(f"names `{wait.key:.80}` twice")
        once[wait.key] = wait
    if len(once) > MAX_DEPENDENCIES:
        cursor.cannot_run(f"names {len(once)} services; at most {MAX_DEPENDENCIES} are allowed")
    return tuple(once.values())


def _short(cursor: Cursor) -> Iterator[Wait]:
    for item in cursor.items():
        key = applied(text, item)
        if key is not None:
            yield Wait(
                key=key, place=item, condition=Condition.STARTED, is_required=True, restarts=False
            )


def _long(cursor: Cursor) -> Iterator[Wait]:
    for key, place in (cursor.entries(named=True) or {}).items():
        body: Section | None = section(place)
        if body is None:
            continue
        if "condition" not in body.places:
            place.fault("needs a `condition`: service_started, service_healthy or ...")
        yield Wait(
            key=key,
            place=place,
            condition=body.get("condition", Condition.STARTED),
            is_required=body.get("required", True),
            restarts=body.get("restart", False),
        )


def waits_of(service: Section, owner: Wait | None = None) -> tuple[Wait, ...]:
    """Return all dependencies of a service.

    They come from `depends_on`, `links` and `volumes_from`, and from the `owner` of the network
    that it shares.
    """
    found: dict[str, Wait] = {wait.key: wait for wait in service.get("depends_on", ())}
    for link in service.get("links", ()):
        found.setdefault(link.key, _implied(link.key, link.place))
    for share in service.get("volumes_from", ()):
        if not share.is_container:
            found.setdefault(share.name, _implied(share.name, share.place, restarts=False))
    if owner is not None:
        found.setdefault(owner.key, owner)
    return tuple(found.values())


def _implied(key: str, place: Cursor, *, restarts: bool = True) -> Wait:
    return Wait(
        key=key, place=place, condition=Condition.STARTED, is_required=True, restarts=restarts
    )


# --- to the model -------------------------------------------------------------------------------


def depends_on(
    found: Sequence[Wait], stack: str, services: Collection[str], jobs: Collection[str]
) -> tuple[Dependency, ...]:
    """Return the dependencies of a service by full names.

    Report those that the file does not have.
    """
    kept: list[Dependency] = []
    for wait in found:
        if wait.key in services:
            kept.append(
                Dependency(
                    service=f"{stack}_{wait.key}",
                    condition=wait.condition,
                    is_required=wait.is_required,
                    restarts=wait.restarts,
                )
            )
        elif wait.key in jobs:
            wait.place.fault(
                f"`{wait.key:.80}` is one of `jobs`, which nobody waits for; "
                "make it a service with `deploy.mode: replicated-job`"
            )
        elif wait.is_required:
            wait.place.fault(missing(wait))
        else:
            wait.place.warn(f"there is no service `{wait.key:.80}`, so it is not waited for")
    return tuple(kept)


def missing(wait: Wait) -> str:
    """Return why a service is missing: it is not defined, or its profiles are not chosen."""
    left_out = {entry.key: entry.value for entry in wait.place.session.left_out}
    if wait.key not in left_out:
        return f"there is no service `{wait.key:.80}` in this file"
    profiles = profiles_of(left_out[wait.key])
    named = f"profile {profiles[0]}" if len(profiles) == 1 else f"profiles {', '.join(profiles)}"
    return f"`{wait.key:.80}` is in the {named}, which is not chosen: use --profile {profiles[0]}"


def in_order(
    specs: Mapping[str, ServiceSpec],
    sections: Mapping[str, Section],
    owners: Mapping[str, Wait],
) -> dict[str, ServiceSpec]:
    """Return the services, after checking that each dependency can be met.

    `owners` are the services whose networks others share.
    """
    waited = {
        key: [wait for wait in waits_of(section, owners.get(key)) if wait.key in specs]
        for key, section in sections.items()
    }
    refuse_circles(waited)
    found = dict(specs)
    for key in sorted(waited):
        for wait in waited[key]:
            if is_cron_job(specs[wait.key]):
                continue  # nothing waits for it, see `cron_services`
            if wait.condition is Condition.HEALTHY:
                _must_have_health(wait, sections[wait.key], specs[wait.key])
            elif wait.condition is Condition.COMPLETED:
                spec = found[wait.key]
                found[wait.key] = _ending(wait, key, sections[wait.key], spec)
    return found


def refuse_circles(waited: Mapping[str, Sequence[Wait]]) -> None:
    """Report each circular dependency, at the entry that closes the circle."""
    done: set[str] = set()
    for start in sorted(waited):
        way, left = [start], [iter(waited[start])]
        while way and start not in done:
            wait = next(left[-1], None)
            if wait is None:
                done.add(way.pop())
                left.pop()
            elif wait.key in way:
                circle = [*way[way.index(wait.key) :], wait.key]
                wait.place.fault(f"services wait for each other: {' -> '.join(circle)}")
            elif wait.key not in done:
                way.append(wait.key)
                left.append(iter(waited[wait.key]))


def _must_have_health(wait: Wait, section: Section, spec: ServiceSpec) -> None:
    task = spec.task
    if task.healthcheck is not None or section.is_wrong("healthcheck"):
        return
    if task.healthcheck_disabled or task.runtime is RuntimeKind.PROCESS:
        wait.place.cannot_run(
            f"`{wait.key:.80}` has no `healthcheck`: give it one, or wait for service_started"
        )


def _ending(wait: Wait, key: str, section: Section, spec: ServiceSpec) -> ServiceSpec:
    """Return the service as one whose tasks may complete, because another service waits for that.

    Unless the file sets a restart policy, a task runs once, as in Compose. A script that fails
    halfway would otherwise repeat its first half.
    """
    restart = spec.task.restart
    deploy: Section | None = section.get("deploy")
    policy: Section | None = deploy.get("restart_policy") if deploy else None
    if policy is None and "restart" not in section.places:
        return evolve(spec, task=evolve(spec.task, restart=ONCE))
    if spec.mode.is_job or restart.condition is not RestartCondition.ANY:
        return spec
    if (policy and "condition" in policy.places) or "restart" in section.places:
        wait.place.cannot_run(
            f"`{wait.key:.80}` is restarted whenever it completes: write `on-failure` or `none` "
            "as its `deploy.restart_policy.condition`, or `mode: replicated-job`"
        )
        return spec
    section.cursor.warn(
        f"`{key:.80}` waits for its completion, so it is restarted on failure only; "
        "`deploy.restart_policy.condition` says otherwise"
    )
    ending: RestartPolicy = evolve(restart, condition=RestartCondition.ON_FAILURE)
    return evolve(spec, task=evolve(spec.task, restart=ending))


# --- profiles -------------------------------------------------------------------------------------
# The services without `profiles` are deployed, and those of a chosen profile.

ALL = "*"
"""The profile name that chooses every service."""


def chosen(
    root: yaml_source.Mapping, wanted: frozenset[str]
) -> tuple[yaml_source.Mapping, tuple[yaml_source.Entry, ...]]:
    """Return the tree with the chosen services only, and the services that were left out."""
    left_out: list[yaml_source.Entry] = []
    sections = []
    for entry in root.entries:
        if entry.key == "services" and isinstance(entry.value, yaml_source.Mapping):
            kept = []
            for service in entry.value.entries:
                named = profiles_of(service.value)
                if named and ALL not in wanted and not wanted & set(named):
                    left_out.append(service)
                else:
                    kept.append(service)
            entry = evolve(entry, value=evolve(entry.value, entries=tuple(kept)))
        sections.append(entry)
    return evolve(root, entries=tuple(sections)), tuple(left_out)


def profiles_of(service: yaml_source.Node) -> tuple[str, ...]:
    """Return the profiles of a service, or none if it is always deployed."""
    if not isinstance(service, yaml_source.Mapping):
        return ()
    for entry in service.entries:
        if entry.key == "profiles" and isinstance(entry.value, yaml_source.Sequence):
            items = entry.value.items
            return tuple(str(item.value) for item in items if isinstance(item, yaml_source.Scalar))
    return ()


# --- paths whose readers may start before their writer, as with Compose ---------------------------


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
