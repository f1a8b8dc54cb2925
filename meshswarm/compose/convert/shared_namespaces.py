"""Read `service:NAME` and `container:NAME` in `network_mode`, `pid` and `ipc`.

A service then shares the network, processes or memory of another one. Each of its tasks runs beside
the task with the same slot of the other service, and starts after it.
"""

from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.compose.attributes.located_value import Section
from meshswarm.compose.convert.dependencies import Wait, missing
from meshswarm.model.dependency import Condition
from meshswarm.model.service import RuntimeKind, ServiceSpec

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
