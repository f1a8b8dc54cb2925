"""Fit the networks and ports of new specs to the cluster that gets them. Pure.

A deploy whose new network settings could not take effect is refused before a task is stopped.
"""

import ipaddress
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations, product

from attrs import evolve

from meshswarm.errors import Conflict, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.network import ENCRYPTED, NetworkUse
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.reports.overlay import Overlay, stop_command, users_by_network
from meshswarm.store.lookups.ports import Users
from meshswarm.store.view import View

MOST_TOLD = 20
"""The number of known networks that an error lists."""


def fitted_stack(view: View, stack: StackSpec) -> StackSpec:
    """Return the stack with `fitted` services and jobs."""
    return evolve(
        stack,
        services=tuple(fitted(view, spec) for spec in stack.services),
        jobs=tuple(evolve(job, service=fitted(view, job.service)) for job in stack.jobs),
    )


def fitted(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec as this cluster can run it.

    An external network that is encrypted or internal is marked so, since placement and published
    ports follow from the spec alone.
    """
    networks = tuple(_as_defined(view, use) for use in spec.task.networks)
    return evolve(spec, task=evolve(spec.task, networks=networks))


def _as_defined(view: View, use: NetworkUse) -> NetworkUse:
    row = view.networks.get(use.name)
    if not use.external or row is None:
        return use
    options = {ENCRYPTED: "true"} if row.encrypted else {}
    return evolve(use, driver_options=options, internal=row.internal)


def as_known(view: View, before: ServiceSpec, after: ServiceSpec) -> ServiceSpec:
    """Return `after`, with its new networks configured like in the services that already use them.

    :raises NotFound: for a network that no service uses, because its configuration is unknown.
    """
    had = {use.name for use in before.task.networks}
    if all(use.name in had for use in after.task.networks):
        return after
    every = (use for service in view.sorted_services() for use in service.spec.task.networks)
    known = {use.name: use for use in every}
    for use in after.task.networks:
        if use.name not in known and not use.external:
            raise NotFound(
                f"no service is in a network {use.name!r}",
                details=sorted(known)[:MOST_TOLD],
                hint=f"deploy a stack that has it; or, for one that the engines have already, "
                f"meshswarm service update {after.name} --network-add name={use.name},external",
            )
    networks = (
        evolve(known.get(use.name, use), aliases=use.aliases) for use in after.task.networks
    )
    return evolve(after, task=evolve(after.task, networks=tuple(networks)))


# --- changes of a network's settings --------------------------------------------------------------
# A node makes a network with other settings beside the old one, and services move there one by one.
# With overlapping address ranges an engine cannot have both networks. Then all containers must
# leave the old network first, and a rollout that keeps some of them running would stop halfway.
#
# A network that spans hosts keeps its subnet, and all hosts must agree on its settings. So it
# changes only while it has no tasks, as does a network that begins or ceases to span hosts.


def exclusive_changes(view: View, stack: StackSpec) -> dict[str, str]:
    """Return the networks that change and cannot exist beside their old version, each with a
    description of the change."""
    local = {
        new.name: ", ".join(changes)
        for old, new in _versions(view, stack)
        if _overlap(old, new) and (changes := _changes(old, new))
    }
    return local | _changes_across_hosts(view, stack)


def _versions(view: View, stack: StackSpec) -> Iterator[tuple[NetworkUse, NetworkUse]]:
    """Yield the present and the new definition of each network of each service."""
    for spec in stack.services:
        present = view.service_named(spec.name)
        had = {use.name: use for use in present.spec.task.networks} if present else {}
        for use in spec.task.networks:
            old = had.get(use.name)
            if old is not None and not (old.external or use.external):
                yield old, use


def _changes_across_hosts(view: View, stack: StackSpec) -> dict[str, str]:
    """Return the changes of networks that span hosts before or after the deploy."""
    found: dict[str, str] = {}
    can_span = not Overlay(view).why_no_new_network()
    for old, new in _versions(view, stack):
        if old.name not in view.networks:
            if can_span and old.why_local and not new.why_local:
                found[new.name] = f"without `{old.why_local}` it would span hosts"
        elif new.why_local:
            if not old.why_local:
                found[new.name] = f"with `{new.why_local}` it would no longer span hosts"
        elif old.internal != new.internal:
            found[new.name] = "`internal` differs"
    return found


def needs_check(view: View, stack: StackSpec) -> bool:
    """Return whether `refuse_stuck` could refuse the stack. `view` needs no tasks."""
    return bool(_encrypted(stack) or exclusive_changes(view, stack))


def refuse_stuck(view: View, stack: StackSpec, *, is_whole: bool = True) -> None:
    """Raise `Conflict` if a network cannot be encrypted as demanded, or if a rollout would wait for
    containers that only stop after it.

    `view` must include the tasks. Unless `is_whole`, the services that `stack` lacks stay as they
    are.
    """
    by_network, across = users_by_network(view), _changes_across_hosts(view, stack)
    own = view.services_of(stack.name) if is_whole else ()
    replaced = {spec.name for spec in (*stack.services, *(service.spec for service in own))}
    for use in _encrypted(stack):
        _refuse_plain_text(view, replaced, use, by_network.get(use.name, ()))
    for name, changes in exclusive_changes(view, stack).items():
        users = [service for service, _ in by_network[name]]
        if any(
            name in across or _stays_used(view, stack, replaced, users, node)
            for node in _nodes(view, users)
        ):
            other = "`name`" if name in across else "`subnet` or `name`"
            raise Conflict(
                f"the network {name} cannot change while its services run: {changes}",
                details=[f"in it: {', '.join(user.spec.name for user in users)}"],
                hint=f"give it another {other}; or stop its services with "
                f"`{stop_command(by_network[name])}`, deploy, and scale them again",
            )


def _nodes(view: View, services: Iterable[Service]) -> set[NodeId]:
    tasks = (task for service in services for task in view.tasks_of(service.id))
    return {task.node_id for task in tasks if task.is_live and task.node_id is not None}


def _encrypted(stack: StackSpec) -> list[NetworkUse]:
    return [use for spec in specs_of(stack) for use in spec.task.networks if use.is_encrypted]


def _refuse_plain_text(view: View, replaced: set[str], use: NetworkUse, users: Users) -> None:
    """Raise `Conflict` unless the network can span hosts with WireGuard between all its tasks."""
    overlay, row = Overlay(view), view.networks.get(use.name)
    foreign = [service for service, _ in users if service.spec.name not in replaced]
    if use.why_local:
        why, helps = f"`{use.why_local}` keeps it within each host", f"remove `{use.why_local}`"
    elif overlay.is_on_one_host:
        why, helps = "all nodes are on one host, without an overlay", "deploy it on real hosts"
    elif overlay.wired and not overlay.encrypting:
        why = "no node has WireGuard"
        helps = "install wireguard-tools on hosts with Linux 5.6 or later, and restart their nodes"
    elif (row is None or not overlay.wired) and (why := overlay.why_no_new_network()):
        helps = "see `meshswarm help networks`"
    elif row is None and _nodes(view, (service for service, _ in users)):
        why = "its tasks run in networks of their own hosts"
        helps = f"stop them first with `{stop_command(users)}`"
    elif (
        row
        and not row.encrypted
        and _nodes(view, foreign) - {node.id for node in overlay.encrypting}
    ):
        why = "other stacks use it on nodes without WireGuard"
        helps = "install wireguard-tools where `meshswarm node ls` shows plain text"
    else:
        return
    raise Conflict(
        f"the network {use.name} cannot be encrypted: {why}",
        hint=f"{helps}; or remove `encrypted`, and use TLS in the services",
    )


def _stays_used(
    view: View, stack: StackSpec, replaced: set[str], users: Sequence[Service], node: NodeId
) -> bool:
    """Return whether containers on the node stay in the network while others are replaced."""
    wanted = {spec.name: spec for spec in stack.services}
    counts = {
        user.spec.name: sum(
            task.is_live and task.node_id == node for task in view.tasks_of(user.id)
        )
        for user in users
    }
    here = {name for name, count in counts.items() if count}
    renewed = {name: wanted[name] for name in here if name in wanted}
    if not renewed:
        return False
    return (
        bool(here - replaced)
        or any(
            spec.update.order is UpdateOrder.START_FIRST
            or 0 < spec.update.parallelism < counts[name]
            for name, spec in renewed.items()
        )
        or any(
            first in _needed_by(other, wanted) or other in _needed_by(first, wanted)
            for first, other in combinations(renewed, 2)
        )
    )


def _needed_by(name: str, specs: dict[str, ServiceSpec]) -> set[str]:
    """Return the services that a service depends on, directly or through others."""
    found: set[str] = set()
    ahead = [name]
    while ahead:
        spec = specs.get(ahead.pop())
        new = {wait.service for wait in spec.depends_on} - found if spec else set()
        found |= new
        ahead += new
    return found


def _overlap(old: NetworkUse, new: NetworkUse) -> bool:
    pairs = product(_ranges(old), _ranges(new))
    return any(
        subnet.version == other.version and subnet.overlaps(other) for subnet, other in pairs
    )


def _ranges(use: NetworkUse) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    ranges = (given.get("subnet") for given in use.ipam.get("config", ()))
    return [ipaddress.ip_network(subnet, strict=False) for subnet in ranges if subnet]


def _changes(old: NetworkUse, new: NetworkUse) -> list[str]:
    """Return the changes for which a node makes the network again."""
    pairs: list[tuple[str, object, object]] = [
        ("driver", old.driver, new.driver),
        ("internal", old.internal, new.internal),
        ("driver_opts", dict(old.driver_options), dict(new.driver_options)),
        ("subnet", sorted(map(str, _ranges(old))), sorted(map(str, _ranges(new)))),
    ]
    if new.ipv6 is not None:
        pairs.append(("enable_ipv6", bool(old.ipv6), new.ipv6))
    return [f"`{key}` differs" for key, was, now in pairs if was != now]
