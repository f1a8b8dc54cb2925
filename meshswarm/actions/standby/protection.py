"""Choose the standbys of a stack with `standby: auto`, by its file or by the cluster's default.

The choice becomes a part of each service's spec, so the revision records it. A later deploy starts
from that record, and never changes the kind of a standby by itself.
"""

import posixpath
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from attrs import evolve

from meshswarm.actions.checks import before
from meshswarm.actions.checks.colocation import MOST_NAMED, check_colocation, names_in
from meshswarm.actions.checks.volume_groups import HELP, faults_of_member, new_faults
from meshswarm.actions.events import Tell, ignore, note, warning
from meshswarm.actions.registries.pins import pinned
from meshswarm.actions.registries.resolving import resolve_digests
from meshswarm.actions.stacks.changes import with_kept_replicas
from meshswarm.actions.stacks.prefetch import declared_volumes
from meshswarm.actions.standby.renewals import can_get_names, names_for, reused_by, with_renewals
from meshswarm.client import Client
from meshswarm.compose.convert.shared_namespaces import with_services
from meshswarm.compose.load import Loaded
from meshswarm.control.colocation.groups import specs_in
from meshswarm.control.scheduling.filters import suits
from meshswarm.control.scheduling.fit import WITHOUT_COMPANY, fits
from meshswarm.control.scheduling.loads import UNOCCUPIED
from meshswarm.control.scheduling.units import Unit
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.control.volumes.host_volumes import writes_data
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.given_names import Declared, unnamed, with_given_names
from meshswarm.model.host_data import common_volumes, is_within, most_replicas
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import specs_of
from meshswarm.model.volume import LostNode, MountKind
from meshswarm.model.volume_group import PROTECTION, Protection, StandbyPolicy
from meshswarm.store.lookups.volume_groups import (
    groups_by_volume,
    protection_of,
    protects_by_default,
    volume_groups_of,
)
from meshswarm.store.topics.cluster import SetDefaults
from meshswarm.store.view import View

ONE_COPY, STREAM = StandbyPolicy(), StandbyPolicy(streams=True)

Specs = dict[str, ServiceSpec]


async def set_default(client: Client, *, is_on: bool) -> None:
    """Choose whether stacks that do not exist yet are protected as with `standby: auto`."""
    await client.propose(SetDefaults(standby=is_on))


async def with_declared(
    client: Client,
    loaded: Loaded,
    resolve: Resolve,
    only: Collection[str],
    tell: Tell,
    *,
    pull_s: float = 0,
) -> Loaded:
    """Return the project with the volumes that the images of its protected services declare.

    A node may pull an image for `pull_s` seconds. An image that no node gets is only reported.
    """
    if loaded.is_settled:
        return loaded
    view = await client.read(*before.TABLES)
    names = {service.name for service in _to_protect(view, loaded) if can_get_names(service)}
    specs = [
        service
        for service in loaded.spec.services
        if service.name in names or reused_by(view, service, loaded.reused)
    ]
    if not (specs := [service for service in specs if service.name in (only or [service.name])]):
        return loaded
    digests, _ = await resolve_digests(client, specs, resolve)
    specs = [pinned(service, digests[service.name]) for service in specs]
    found = await declared_volumes(client, loaded.spec.name, specs, pull_s, tell)
    if unknown := sorted(
        {str(service.task.image) for service in specs if service.name not in found}
    ):
        said = f"no node could inspect {listed(unknown, most=MOST_NAMED)}, so a new `VOLUME` there"
        then = "gets its standby only at the next deploy" if pull_s else "is not part of this plan"
        tell(note(f"{said} {then}"))
    return evolve(loaded, declared=found)


async def settled(client: Client, loaded: Loaded, tell: Tell) -> Loaded:
    """Return `protected` for the cluster's present state."""
    if loaded.is_settled:
        return loaded
    return protected(await client.read(*before.TABLES), loaded, tell)


def protected(view: View, loaded: Loaded, tell: Tell) -> Loaded:
    """Return the project with a standby for all data that can have one. Pure."""
    if loaded.is_settled:
        return loaded
    images = defaultdict(Declared, loaded.declared)
    stack = with_renewals(view, loaded.spec, images, loaded.renewed, loaded.reused)
    stack = with_services(stack, partial(_with_former_limit, view))
    names = {spec.name for spec in _to_protect(view, loaded)}

    def with_names(spec: ServiceSpec, standby: StandbyPolicy | None) -> ServiceSpec:
        return named(view, spec, images[spec.name], standby) if spec.name in names else spec

    # Any unnamed volume is a reason for a standby, but only a standby is a reason for a name.
    trial = with_services(stack, lambda x: with_names(x, x.standby or _recorded(view, x)))
    if (origin := origin_of(view, loaded)) is None:
        return evolve(loaded, spec=trial, is_settled=True)
    loaded = evolve(loaded, spec=trial)
    written = {spec.name: spec for spec in specs_of(with_kept_replicas(view, loaded))}
    with_data = [spec for spec in written.values() if _writes_volumes(spec)]
    open_ = [spec for spec in with_data if not spec.standby and spec.name not in loaded.exempt]
    # A standby stays until the file ends it, even if the checks then refuse the deploy.
    firm = {spec.name for spec in open_ if _recorded(view, spec) is not None}
    chosen = {
        spec.name: evolve(spec, standby=_kind_for(view, spec))
        for spec in open_
        if spec.name in firm or _can_have_one(view, spec, tell)
    }
    for service in written.values():
        if (
            service not in with_data
            and service.name not in loaded.exempt
            and _has_other_data(service)
        ):
            _can_have_one(view, service, tell)
    written |= {name: chosen.pop(name) for name in firm}
    chosen = _without_faults(view, stack.name, written, chosen, tell)
    specs = _joined(view, stack.name, written | chosen, tell)

    def marked(spec: ServiceSpec) -> ServiceSpec:
        mark = Protection.EXEMPT if spec.name in loaded.exempt else origin
        labels = {**spec.labels, PROTECTION: mark.value}
        if (standby := specs[spec.name].standby) is not None:
            spec = with_names(spec, standby)
        return evolve(spec, standby=standby, labels=labels)

    stack = evolve(
        stack,
        services=tuple(map(marked, stack.services)),
        jobs=tuple(evolve(job, service=marked(job.service)) for job in stack.jobs),
    )
    return evolve(loaded, spec=stack, is_settled=True)


def origin_of(view: View, loaded: Loaded) -> Protection | None:
    """Return why the stack is protected as a whole; None if it is not."""
    # A `run` before the first deploy leaves a stack without services, which is still new.
    own = [x for x in specs_in(view) if x.stack == loaded.spec.name and not x.task.is_one_off]
    was = protection_of(own)
    if loaded.standby is not None:
        return Protection.AUTO if loaded.standby else None
    is_due = protects_by_default(view) and (was is not None or not own)
    return Protection.DEFAULT if is_due or was is Protection.DEFAULT else None


def _to_protect(view: View, loaded: Loaded) -> list[ServiceSpec]:
    """Return the services that have a standby, or that get one if they have data."""
    is_whole, services = origin_of(view, loaded) is not None, loaded.spec.services
    return [
        service
        for service in services
        if service.standby or (is_whole and service.name not in loaded.exempt)
    ]


def _writes_volumes(spec: ServiceSpec) -> bool:
    written = tuple(mount for mount in spec.task.mounts if not mount.read_only)
    own = evolve(spec, task=evolve(spec.task, mounts=written))
    return spec.backup is None and not spec.mode.is_global and bool(volumes_in(own, 1))


def _has_other_data(spec: ServiceSpec) -> bool:
    """Return whether the service would wait for its node, with data that no standby can copy."""
    return spec.backup is None and spec.on_lost_node is LostNode.WAIT and writes_data(spec)


def _recorded(view: View, spec: ServiceSpec) -> StandbyPolicy | None:
    """Return the standby that an earlier deploy has chosen. Volumes keep theirs after `down`."""
    if present := next((service for service in specs_in(view) if service.name == spec.name), None):
        return present.standby if protection_of([present]) else None
    rows = filter(None, map(groups_by_volume(view).get, volumes_in(spec, 1)))
    return next((row.policy for row in rows), None)


def _with_former_limit(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with its `max_loss` as release 0.6 has stored it, if that means the same.

    That release had no `allows_loss`, which an unconverted group does not heed.
    """
    present = next((service for service in specs_in(view) if service.name == spec.name), None)
    if not (spec.standby and spec.standby.allows_loss and present and present.standby):
        return spec
    is_old = any(row.is_unconverted for row in volume_groups_of(view, spec.name))
    if not is_old or present.standby.max_loss_s != spec.standby.max_loss_s:
        return spec
    return evolve(spec, standby=evolve(spec.standby, allows_loss=present.standby.allows_loss))


def _kind_for(view: View, spec: ServiceSpec) -> StandbyPolicy:
    """Return the mirror, unless the service has a stream already."""
    recorded = _recorded(view, spec)
    return STREAM if recorded is not None and recorded.streams else ONE_COPY


def _can_have_one(view: View, spec: ServiceSpec, tell: Tell) -> bool:
    """Return whether the service's own spec allows a standby, and warn if it does not."""
    faults = [*faults_of_member(spec)]
    if not _is_on_one_node(spec) and _recorded(view, spec) is None:
        faults.append(("has a volume for each replica", "give it `standby: true` if it needs one"))
    suited = sum(map(suits(spec.task) or bool, view.servers()))
    if suited == 1 < len(view.servers()) and _recorded(view, spec) is None:
        faults.append(("may run on only one node", "loosen its constraints if it needs one"))
    for text, hint in faults[:1]:
        tell(warning(f"{spec.name} gets no standby, since it {text}; {hint}"))
    return not faults


def _is_on_one_node(spec: ServiceSpec) -> bool:
    """Return whether the service has one replica, or replicas that share a volume."""
    return most_replicas(spec) <= 1 or bool(common_volumes(spec))


def _without_faults(view: View, stack: str, written: Specs, chosen: Specs, tell: Tell) -> Specs:
    """Return the choices that the checks accept."""
    chosen = dict(chosen)
    while found := next(_choices_at_fault(view, stack, written, chosen), None):
        names, fault = found
        who, why = listed(names, most=MOST_NAMED), "; ".join((fault.message, *fault.details))
        tell(warning(f"{who} {'get' if names[1:] else 'gets'} no standby: {why}; see `{HELP}`"))
        chosen = {name: spec for name, spec in chosen.items() if name not in names}
    return chosen


def _choices_at_fault(
    view: View, stack: str, written: Specs, chosen: Specs
) -> Iterator[tuple[list[str], Conflict]]:
    for who, fault in new_faults(view, [*(written | chosen).values()], names_in(view, stack)):
        if names := [name for name in sorted(who) if name in chosen]:
            yield names, fault


def _joined(view: View, stack: str, specs: Specs, tell: Tell) -> Mapping[str, ServiceSpec]:
    """Return the specs with one group for all but streams, if their services can share a node."""
    joint = {
        name: evolve(spec, standby=evolve(spec.standby, is_joint=True))
        for name, spec in specs.items()
        if spec.standby and not spec.standby.streams and _is_on_one_node(spec)
    }
    was_joint = {spec.name for spec in specs_in(view) if spec.standby and spec.standby.is_joint}
    if len(joint) < 2 or not (why := _why_apart(view, stack, specs | joint, [*joint.values()])):
        return specs | joint
    who = listed(sorted(joint), most=MOST_NAMED)
    tell(warning(f"the data of {who} is not copied at one moment: {why}"))
    return specs | {name: spec for name, spec in joint.items() if name in was_joint}


def _why_apart(view: View, stack: str, specs: Specs, joint: Sequence[ServiceSpec]) -> str:
    """Return why these services cannot have one volume group; "" if they can."""
    everyone, gone = [*specs.values()], names_in(view, stack)
    try:
        check_colocation(view, everyone, gone, ignore)
    except Conflict as error:
        return error.message
    for _, fault in new_faults(view, everyone, gone):
        return fault.message
    lasting = (spec for spec in joint if not spec.mode.is_job)
    alone = [Unit(tasks=((spec.name, spec.task),) * max(1, spec.replicas)) for spec in lasting]
    unit = Unit(tasks=tuple(task for own in alone for task in own.tasks))
    if all(_has_node(view, unit) for unit in alone) and not _has_node(view, unit):
        return "no node has the capacity for all of them"
    return ""


def _has_node(view: View, unit: Unit) -> bool:
    return any(fits(unit, node, UNOCCUPIED, WITHOUT_COMPANY) for node in view.nodes.values())


# --- names for the unnamed volumes of services that have a standby --------------------------------


def named(
    view: View, spec: ServiceSpec, image: Declared, standby: StandbyPolicy | None
) -> ServiceSpec:
    """Return the spec with names for the unnamed volumes that this standby is to copy.

    A `standby` that is yet to be chosen will be a mirror. A stream copies only `PGDATA`.
    """
    if not can_get_names(spec):
        return spec
    paths = [mount.target for mount in unnamed(spec.task, image.paths) if not mount.read_only]
    if standby is not None and standby.streams:
        data = posixpath.normpath(spec.task.environment.get("PGDATA") or image.pgdata).strip(".")
        volumes = (mount.target for mount in spec.task.mounts if mount.kind is MountKind.VOLUME)
        used = max((x for x in (*paths, *volumes) if data and is_within(data, x)), default="")
        # Beside a named volume, a check refuses the mistaken mount.
        paths = [path for path in paths if path == used and not volumes_in(spec, 1)]
    return with_given_names(spec, names_for(view, spec, paths))
