"""Turn a client's request into the command that creates, updates or rolls back a service."""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any

import attrs
from attrs import evolve

from meshswarm.actions.registries.pins import known_digest, pinned
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.endpoint import rpc_error
from meshswarm.api.docker.specs.reading import Surroundings, our_spec
from meshswarm.api.docker.specs.shape import PORT_WORDS, as_swarm_keeps, check_name, security_option
from meshswarm.api.docker.specs.writing import docker_spec, reworded, wording_of
from meshswarm.api.docker.swarm_networks import swarm_networks, target_id
from meshswarm.api.exchange import Unclassified, Unsupported
from meshswarm.entry.services import attached, is_own_proxy, labels_of
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import Version
from meshswarm.model.docker_objects import PostedService
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import FileUse
from meshswarm.model.image import familiar
from meshswarm.model.job import checked_cron_job, is_cron_job
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.resolve import Resolve
from meshswarm.model.resources import DeviceRequest
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import RuntimeKind, Service, ServiceSpec
from meshswarm.model.volume import Mount
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.view import View

MOST_FAULTS = 20
"""How many faults of a spec a refusal lists."""

SINCE = {
    "ContainerSpec.Isolation": 35,
    "ContainerSpec.Init": 38,
    "ContainerSpec.Sysctls": 40,
    "ContainerSpec.Mounts.BindOptions.NonRecursive": 40,
    "Placement.MaxReplicas": 40,
    "ContainerSpec.CapabilityAdd": 41,
    "ContainerSpec.CapabilityDrop": 41,
    "ContainerSpec.Ulimits": 41,
    "Resources.Limits.Pids": 41,
    "ContainerSpec.Mounts.BindOptions.CreateMountpoint": 42,
    "ContainerSpec.Healthcheck.StartInterval": 44,
    "ContainerSpec.Mounts.BindOptions.ReadOnlyForceRecursive": 44,
    "ContainerSpec.Mounts.BindOptions.ReadOnlyNonRecursive": 44,
    "ContainerSpec.Privileges.AppArmor": 44,
    "ContainerSpec.Privileges.NoNewPrivileges": 44,
    "ContainerSpec.Privileges.Seccomp": 44,
    "ContainerSpec.Mounts.VolumeOptions.Subpath": 45,
    "ContainerSpec.OomScoreAdj": 46,
    "ContainerSpec.Mounts.ImageOptions": 48,
}
"""Fields of `TaskTemplate`, with the minor number of the first API that has them."""

_KEYED = frozenset({"ports", "mounts", "networks", "files", "devices", "security_opt"})
"""The lists whose items are merged one by one. Other lists are replaced as a whole."""


class UnknownNetwork(Unclassified):
    """A spec names a network that the swarm does not have."""

    def __init__(self, target: str) -> None:
        hint = "`docker network ls --filter scope=swarm` lists the networks for services"
        super().__init__(f"network {target[:200]} not found", hint=hint)
        self.target = target


def shown_spec(view: View, service: Service) -> Json:
    """Return the service's spec as Docker's clients see it."""
    return reworded(docker_spec(view, service.spec), wording_for(view, service))


def wording_for(view: View, service: Service) -> str:
    """Return the wording of the last client that has posted the service; empty if none has."""
    posted = view.posted_services.get(service.id)
    return posted.wording if posted else ""


def history_of(view: View, service: Service) -> PostedService | None:
    """Return the service's spec before its last change, as `previous`; None if it had none.

    If that change did not come through Docker's API, only the earlier tasks are known.
    """
    posted, rollout = view.posted_services.get(service.id), view.rollouts.get(service.id)
    if posted is not None and posted.version == service.version:
        return posted if posted.previous else None
    if rollout is None or rollout.stable_revision == service.revision:
        return None
    wording = wording_for(view, service)
    task = view.revisions[service.id][rollout.stable_revision].task
    return PostedService(
        service_id=service.id,
        wording=wording,
        previous=evolve(service.spec, task=task),
        previous_wording=wording,
        previous_revision=rollout.stable_revision,
    )


def creation(view: View, posted: Json, whole: View | None = None) -> tuple[PostService, list[str]]:
    """Return the command that creates the service, and warnings.

    `whole` has the shared networks of the stacks that `view` hides from the client.
    """
    name = posted["Name"]
    check_name(name)
    if name in view.service_ids:
        raise name_taken(name)
    around = Surroundings(view, swarm_networks(whole or view), None)
    kept = _kept(posted, around)
    spec, found = our_spec(kept, around)
    found.warnings += _unknown_words(posted)
    _refuse(found.faults, found.unparsed)
    _check_schedule(spec)
    spec = _with_digest(view, _with_entry(view, spec))
    command = PostService(spec=spec, version=Version(0), wording=_wording(view, kept, spec))
    return command, list(dict.fromkeys(found.warnings))


def name_taken(name: str) -> Conflict:
    """Return Swarm's refusal of a second service with this name."""
    text = f"name conflicts with an existing object: service {name} already exists"
    return Conflict(rpc_error("AlreadyExists", text))


def update(
    view: View,
    service: Service,
    posted: Json,
    version: tuple[int, ...] | None = None,
    whole: View | None = None,
) -> tuple[PostService, list[str]]:
    """Return the command that makes the posted changes, and warnings.

    `version` is that of the client's API; None for a client that knows all fields.
    `whole` is as in `creation`.
    """
    present, shown = service.spec, shown_spec(view, service)
    if version is not None:
        posted = with_newer_fields(posted, shown, version)
    around = Surroundings(view, swarm_networks(whole or view), present)
    kept = _kept(posted | {"Name": present.name}, around)
    (before, known), (after, found) = our_spec(shown, around), our_spec(kept, around)
    found = found.since(known)
    found.warnings += _unknown_words(posted)
    _refuse(found.faults, found.unparsed)
    if posted.get("Name") != present.name:
        raise Unsupported(
            "renaming services is not supported", hint=f"post the Name {present.name}"
        )
    if after.mode is not present.mode:
        raise Unsupported("service mode change is not allowed")
    if _full_name(after.task.image) == _full_name(before.task.image):
        after = evolve(after, task=evolve(after.task, image=before.task.image))
    spec = evolve(merged(before, after, present), stack=present.stack)
    spec = _with_project_mounts(spec, before, present)
    updates = _with_named_order(spec.update, before.update, after.update)
    rollbacks = _with_named_order(spec.rollback, before.rollback, after.rollback)
    spec = evolve(
        spec,
        update=_with_monitor(updates, present.update),
        rollback=_with_monitor(rollbacks, present.rollback),
    )
    _refuse(_beyond_runtime(present, spec))
    _check_schedule(spec)
    if labels_of(present) is None:
        spec = _with_entry(view, spec)
    if spec.task.image != present.task.image:
        spec = _with_digest(view, pinned(spec, ""))
    is_forced = kept["TaskTemplate"]["ForceUpdate"] != shown["TaskTemplate"]["ForceUpdate"]
    command = PostService(
        spec=spec,
        version=service.version,
        wording=_wording(view, kept, spec),
        restarts=is_forced or spec.mode.is_job,  # Swarm runs a job again at each update
    )
    return command, found.warnings


def _with_named_order(
    policy: UpdatePolicy, shown: UpdatePolicy, posted: UpdatePolicy
) -> UpdatePolicy:
    """Return the policy so that an order which the client has changed always holds."""
    return policy if shown.order is posted.order else evolve(policy, prefers_start_first=False)


def _with_monitor(policy: UpdatePolicy, present: UpdatePolicy) -> UpdatePolicy:
    """Return the policy so that a monitor time which the client has changed is waited for."""
    return policy if policy.monitor_s == present.monitor_s else evolve(policy, trusts_health=False)


def _with_project_mounts(
    spec: ServiceSpec, shown: ServiceSpec, present: ServiceSpec
) -> ServiceSpec:
    """Keep the unchanged mounts of a project's paths, of which Docker's clients see only a part."""
    whole = {mount.target: mount for mount in present.task.mounts if mount.project_path}
    mounts = (
        whole.get(mount.target, mount) if mount in shown.task.mounts else mount
        for mount in spec.task.mounts
    )
    return evolve(spec, task=evolve(spec.task, mounts=tuple(mounts)))


def _full_name(image: str | None) -> tuple[str, str]:
    """Return name and digest. Docker's command line respells the name, even when it only scales."""
    name, _, digest = (image or "").partition("@")
    return familiar(name), digest


def rollback(view: View, service: Service) -> PostService:
    """Return the command that gives the service its previous spec."""
    history = history_of(view, service)
    if history is None or history.previous is None:
        raise Invalid(f"service {service.spec.name} does not have a previous spec")
    return PostService(
        spec=evolve(history.previous, standby=service.spec.standby),  # Docker cannot see it
        version=service.version,
        wording=history.previous_wording,
        back_to=history.previous_revision,
        with_names=True,
    )


def _kept(posted: Json, around: Surroundings) -> Json:
    kept = as_swarm_keeps(posted)
    for network in kept["TaskTemplate"].get("Networks", ()):
        if "Target" not in network:
            raise Invalid("Networks: each network needs a Target")
        try:
            network["Target"] = target_id(network["Target"], around.networks)
        except NotFound:
            raise UnknownNetwork(network["Target"]) from None
    return kept


def _unknown_words(posted: Json) -> list[str]:
    return [
        f"EndpointSpec: there is no {key} {port[key][:40]!r}; {words[0]} is used"
        for port in posted.get("EndpointSpec", {}).get("Ports", ())
        for key, words in PORT_WORDS.items()
        if port.get(key, words[0]).lower() not in words
    ]


def _refuse(faults: Sequence[str], unparsed: Sequence[str] = ()) -> None:
    if every := [*faults, *unparsed]:
        raise (Invalid if faults else Unclassified)(every[0], details=every[1:MOST_FAULTS])


def _check_schedule(spec: ServiceSpec) -> None:
    if is_cron_job(spec):
        checked_cron_job(spec)


def _beyond_runtime(present: ServiceSpec, spec: ServiceSpec) -> list[str]:
    """Return the changes that do not go with the parts of the spec that Docker cannot show."""
    old, new = present.task, spec.task
    if new.network_service and (new.networks or new.network_mode):
        return [f"Networks: {spec.name} shares the network of {new.network_service}"]
    if new.runtime is RuntimeKind.DOCKER:
        return []
    parts = ("image", "mounts", "networks", "network_mode", "options")
    changed = [part for part in parts if getattr(old, part) != getattr(new, part)]
    return [f"{spec.name} runs plain processes, which have no {part}" for part in changed]


def _with_entry(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Add the network of the HTTP entry for Traefik's labels, as a deploy does."""
    neighbours = (service.spec for service in view.services_of(spec.stack or ""))
    if ENTRY in view.service_ids and labels_of(spec):
        return spec if any(map(is_own_proxy, (spec, *neighbours))) else attached(spec)
    return spec


def _with_digest(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Pin an image that was pushed to the cluster. Docker's clients ask registries themselves."""
    return pinned(spec, known_digest(view, spec, Resolve.NEVER) or "")


def _wording(view: View, kept: Json, spec: ServiceSpec) -> str:
    translated = docker_spec(view, spec)
    if spec.task.image_digest:  # as in Swarm, the client sees which digest runs
        image = translated["TaskTemplate"]["ContainerSpec"]["Image"]
        kept["TaskTemplate"]["ContainerSpec"]["Image"] = image
    return wording_of(kept, translated)


# A client updates a service by reading its spec and posting it again. Without this, scaling with
# Docker 20 would take `no-new-privileges` from a service.
def with_newer_fields(posted: Json, shown: Json, version: tuple[int, ...]) -> Json:
    """Return the posted spec with the fields of `shown` that this version of the API lacks."""
    posted = deepcopy(posted)
    for path, minor in SINCE.items():
        *parents, key = f"TaskTemplate.{path}".split(".")
        for new, old in _pairs(posted, shown, parents) if version < (1, minor) else ():
            if key in old:
                new.setdefault(key, old[key])
    return posted


def _pairs(new: Json, old: Json, path: list[str]) -> Iterator[tuple[Json, Json]]:
    """Yield the objects that both specs have at this path."""
    if not path:
        yield new, old
    elif path[0] == "Mounts":
        had = {(mount.get("Source"), mount.get("Target")): mount for mount in old.get("Mounts", ())}
        for mount in new.get("Mounts", ()):
            yield from _pairs(
                mount, had.get((mount.get("Source"), mount.get("Target")), {}), path[1:]
            )
    elif path[0] in new and path[0] in old:
        yield from _pairs(new[path[0]], old[path[0]], path[1:])


# This is a three-way merge. `before` is our reading of what the client was shown, `after` our
# reading of what it has posted, and `present` the spec in the store.
def merged(before: Any, after: Any, present: Any, *, name: str = "") -> Any:
    """Return `present` with the changes from `before` to `after`. None stands for a missing key."""
    if before == after:
        return present
    three = (before, after, present)
    if name in _KEYED and all(isinstance(value, tuple | list | None) for value in three):
        items = _merged_items(before or (), after or (), present or ())
        return (items or None) if name == "security_opt" else tuple(items)
    if all(attrs.has(type(value)) for value in three):
        fields = (field.name for field in attrs.fields(type(present)))
        changes = {
            key: merged(*(getattr(value, key) for value in three), name=key) for key in fields
        }
        return attrs.evolve(present, **changes)
    if all(isinstance(value, Mapping) for value in three):
        values = {
            key: merged(before.get(key), after.get(key), present.get(key), name=key)
            for key in {**present, **after}
        }
        return {key: value for key, value in values.items() if value is not None}
    return after


def _merged_items(before: Sequence[Any], after: Sequence[Any], present: Sequence[Any]) -> list[Any]:
    old, new, own = _by_key(before), _by_key(after), _by_key(present)
    items = {
        key: merged(old[key], item, own[key]) if key in old and key in own else item
        for key, item in new.items()
    }
    items |= {key: item for key, item in own.items() if key not in old and key not in new}
    # Docker's command line sorts mounts at every update, which must not replace the tasks.
    return list(present if items == own else items.values())


def _by_key(items: Sequence[Any]) -> dict[tuple[Hashable, int], Any]:
    """Return the items by identity. Those that differ only where Docker cannot see are counted."""
    found: dict[tuple[Hashable, int], Any] = {}
    counts: dict[Hashable, int] = {}
    for item in items:
        identity = _identity(item)
        counts[identity] = counts.get(identity, 0) + 1
        found[identity, counts[identity]] = item
    return found


def _identity(item: object) -> Hashable:
    match item:
        case Port():
            return item.inside, item.is_ingress
        case Mount():
            return item.kind, item.source, item.target
        case NetworkUse():
            return item.name
        case FileUse():
            return item.kind, item.source, item.target
        case DeviceRequest():
            return item.kind, bool(item.ids), item.capabilities
    return security_option(str(item))[0]
