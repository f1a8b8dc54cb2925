"""Decide which nodes may take a task: each filter accepts a node, or says why it refuses it.

A refusal reads as the end of a sentence about its node ("lacks node.labels.disk==ssd"). Equal
refusals of several nodes are reported once, with their number.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from attrs import evolve, frozen

from meshswarm.control.scheduling.loads import Load, shunned_by
from meshswarm.control.scheduling.low_disks import cannot_get_image
from meshswarm.control.scheduling.port_clashes import taken_port
from meshswarm.formats.wording import size
from meshswarm.model.node import ARCHITECTURES, Availability, Node, NodeState
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.powers import forbidden_in, powers_of
from meshswarm.model.resources import DeviceGrant, DeviceOffer, DeviceRequest
from meshswarm.model.service import Comparison, Constraint, RuntimeKind, TaskSpec

MAX_REASONS = 6
"""How many different refusals an explanation lists; it counts the others."""

MAX_CONDITIONS = 10_000
"""How many parsed constraints, and how many nodes' parsed addresses, are cached."""


@frozen(kw_only=True)
class Refusal:
    """Why a node may not take a task.

    `one` and `many` are the verb in singular and plural, `rest` is what follows it.
    """

    one: str
    many: str
    rest: str

    def __str__(self) -> str:
        return f"{self.one} {self.rest}"


def _is(what: str) -> Refusal:
    return Refusal(one="is", many="are", rest=what)


def _has(what: str) -> Refusal:
    return Refusal(one="has", many="have", rest=what)


Filter = Callable[[Node, TaskSpec, Load, str], Refusal | None]
"""A function of the node, the task's spec, the node's load, and the full name of the task's
service."""


def is_ready(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that does not answer, or that was down too often recently."""
    match node.state:
        case NodeState.READY:
            return None
        case NodeState.SUSPECT:
            return _is("silent, and may be down")
        case NodeState.UNSTABLE:
            return _is("unstable: down too often recently to get new tasks yet")
        case NodeState.DOWN:
            return _is("down")
        case NodeState.UNKNOWN:
            return _has("not reported yet")


def is_available(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that a user has paused or drained, or whose host shuts down."""
    match node.availability:
        case Availability.ACTIVE:
            return _is("shutting down") if node.is_shutting_down else None
        case Availability.PAUSE:
            return _is("paused")
        case Availability.DRAIN:
            return _is("drained")


def offers_runtime(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that does not offer the task's runtime."""
    if spec.runtime in node.description.runtimes:
        return None
    if node.is_witness:
        return Refusal(one="runs", many="run", rest="no tasks, as a witness")
    if spec.runtime is RuntimeKind.DOCKER and node.suffers(ConditionKind.ENGINE):
        return Refusal(one="has", many="have", rest="no engine that answers")
    rest = f"not offer the {spec.runtime.value} runtime (see `agent.runtimes`)"
    return Refusal(one="does", many="do", rest=rest)


def fits_platform(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node whose operating system or architecture is not the one that the task asks
    for."""
    if spec.platform is None:
        return None
    system, _, wanted = spec.platform.lower().partition("/")
    wanted = wanted.split("/")[0]
    here = node.description.os
    if system == here and ARCHITECTURES.get(wanted, wanted) in ("", arch_of(node)):
        return None
    return _is(f"{here}/{arch_of(node)}, not {spec.platform}")


def meets_constraints(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that does not meet every constraint of the task; name the first unmet one."""
    for constraint in spec.constraints:
        if not condition(constraint)(node):
            return Refusal(one="lacks", many="lack", rest=str(constraint))
    return None


def allows_powers(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node whose settings forbid something that the task asks for."""
    found = forbidden_in(spec, node.description.forbidden)
    if not found:
        return None
    return Refusal(
        one="forbids", many="forbid", rest=f"{', '.join(found)} (`[agent] forbid` in its settings)"
    )


def encrypts(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node without WireGuard to other hosts if the task is in an encrypted network."""
    network = _encrypted_network(spec)
    if not network or (node.is_wired and node.description.wire.public_key):
        return None
    lacking = "WireGuard" if node.is_wired else "the overlay"
    return Refusal(one="lacks", many="lack", rest=f"{lacking} for the encrypted network {network}")


def _encrypted_network(spec: TaskSpec) -> str:
    return next((use.name for use in spec.networks if use.is_encrypted), "")


def gets_image(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that lacks the task's image and is too low on disk space to get it."""
    if not cannot_get_image(node, spec):
        return None
    return _has(f"too little disk space to get the image {spec.image}")


def has_cpus(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node with fewer unreserved CPUs than the task reserves."""
    wanted = spec.reservations.nano_cpus
    if wanted == 0 or load.nano_cpus + wanted <= node.description.resources.nano_cpus:
        return None
    return _has(f"fewer than {wanted / 1e9:g} CPUs unreserved")


def has_memory(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node with less unreserved memory than the task reserves."""
    wanted = spec.reservations.memory_bytes
    if wanted == 0 or load.memory_bytes + wanted <= node.description.resources.memory_bytes:
        return None
    return _has(f"less than {size(wanted).replace('.0 ', ' ')} of memory unreserved")


def has_ports(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node where another task has one of the task's ports, and does not share it."""
    port = taken_port(spec, load, name)
    return None if port is None else _has(f"port {port.published}/{port.protocol.value} taken")


def keeps_to_limit(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that already has `max_replicas_per_node` tasks of the service."""
    limit = spec.placement.max_replicas_per_node
    if limit == 0 or load.services.get(name, 0) < limit:
        return None
    return _has(f"{limit} {'task' if limit == 1 else 'tasks'} of {name}, its limit on a node")


def keeps_company(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that breaks one of the task's required affinity rules."""
    for rule in spec.placement.affinities:
        if not rule.is_required or is_kept(rule, load):
            continue
        if rule.is_apart:
            rest = f"a task of {rule.service}, from which {name} keeps apart"
            return Refusal(one="runs", many="run", rest=rest)
        return Refusal(one="runs", many="run", rest=f"no task of {rule.service}")
    return None


def keeps_apart(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node as `keeps_company` does, but only for a task that this one must avoid."""
    if not (rules := tuple(rule for rule in spec.placement.affinities if rule.is_apart)):
        return None
    return keeps_company(node, evolve(spec, placement=Placement(affinities=rules)), load, name)


def is_let_in(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node with a task that must be apart from this service."""
    if name not in load.shunned:
        return None
    return Refusal(one="runs", many="run", rest=f"a task that keeps apart from {name}")


def has_devices(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Refuse a node that lacks enough free devices, or a device that the task names."""
    found = devices_for(node, spec, load)
    return found if isinstance(found, Refusal) else None


BY_RUNTIME: tuple[Filter, ...] = (is_ready, is_available, offers_runtime)
"""Filters that depend only on the node and the task's runtime."""

BY_NODE: tuple[tuple[Filter, Callable[[TaskSpec], object]], ...] = (
    (fits_platform, lambda spec: spec.platform),
    (meets_constraints, lambda spec: spec.constraints),
    (allows_powers, powers_of),
    (encrypts, _encrypted_network),
)
"""Filters that depend on the node and the task's spec, each with a test whether the spec needs
it."""

BY_LOAD: tuple[tuple[Filter, Callable[[TaskSpec], object]], ...] = (
    (gets_image, lambda spec: spec.image),
    (has_cpus, lambda spec: spec.reservations.nano_cpus),
    (has_memory, lambda spec: spec.reservations.memory_bytes),
    (has_devices, lambda spec: spec.devices),
    (has_ports, lambda spec: spec.ports),
    (keeps_to_limit, lambda spec: spec.placement.max_replicas_per_node),
    (keeps_company, lambda spec: spec.placement.affinities),
    (is_let_in, lambda spec: True),
)
"""Filters that depend on the node's other tasks, each with a test whether the spec needs it."""

FILTERS: tuple[Filter, ...] = (
    *BY_RUNTIME,
    *(check for check, _ in (*BY_NODE, *BY_LOAD)),
)
"""All filters. The most important reasons come first, since users see the first refusal."""


def refusals(node: Node, spec: TaskSpec, load: Load, name: str) -> tuple[Refusal, ...]:
    """Return every reason why the node may not take the task."""
    return tuple(r for check in FILTERS if (r := check(node, spec, load, name)) is not None)


def refusal(node: Node, spec: TaskSpec, load: Load, name: str) -> Refusal | None:
    """Return the first reason why the node may not take the task; None if it may."""
    return first_refusal(FILTERS, node, spec, load, name)


def first_refusal(
    checks: Iterable[Filter], node: Node, spec: TaskSpec, load: Load, name: str
) -> Refusal | None:
    """Return the first refusal of the node by one of these filters; None if all accept it."""
    for check in checks:
        found = check(node, spec, load, name)
        if found is not None:
            return found
    return None


def suits(spec: TaskSpec) -> Callable[[Node], bool] | None:
    """Return a function that tells whether all filters of `BY_NODE` accept a node.

    The function parses the constraints only once. Return None if the task needs none of these
    filters.
    """
    if not any(matters(spec) for _, matters in BY_NODE):
        return None
    conditions = [condition(constraint) for constraint in spec.constraints]
    nothing = Load()
    others = [
        check
        for check, matters in BY_NODE
        if check not in (meets_constraints, allows_powers) and matters(spec)
    ]

    def suited(node: Node) -> bool:
        for holds_of in conditions:
            if not holds_of(node):
                return False
        if node.description.forbidden and allows_powers(node, spec, nothing, "") is not None:
            return False
        return first_refusal(others, node, spec, nothing, "") is None

    return suited


def filters_by_load(spec: TaskSpec) -> tuple[Filter, ...]:
    """Return the filters of `BY_LOAD` that the task needs."""
    return tuple(check for check, matters in BY_LOAD if matters(spec))


def filters_by_more(spec: TaskSpec, name: str) -> tuple[Filter, ...]:
    """Return the filters that may refuse a node because it has just got a task of the same kind."""
    unmoved = (gets_image,) if name in shunned_by(spec) else (gets_image, is_let_in)
    return tuple(check for check in filters_by_load(spec) if check not in unmoved)


def in_one_sentence(found: Iterable[Refusal]) -> str:
    """Return why no node will do: equal refusals together, the most frequent first."""
    counts = Counter(found)
    total = counts.total()
    if total == 0:
        return "no suitable node: the cluster has no nodes"
    ranked = sorted(counts.items(), key=lambda item: (-item[1], str(item[0])))
    parts: list[str] = []
    for refusal, n in ranked[:MAX_REASONS]:
        share = n if parts else f"{n} of {total}"
        parts.append(f"{share} {refusal.one if n == 1 else refusal.many} {refusal.rest}")
    others = sum(n for _, n in ranked[MAX_REASONS:])
    if others:
        parts.append(f"{others} for other reasons")
    return "no suitable node: " + "; ".join(parts)


def is_kept(rule: Affinity, load: Load) -> bool:
    """Return whether the tasks on the node satisfy the rule."""
    if rule.is_apart:
        return rule.service not in load.services
    return load.live_of(rule.service) > 0


def devices_for(node: Node, spec: TaskSpec, load: Load) -> tuple[DeviceGrant, ...] | Refusal:
    """Return the node's first free devices that the task can have, or why it cannot have them."""
    offers = {offer.kind: offer for offer in node.description.devices}
    taken, granted = load.devices, list[DeviceGrant]()
    for request in spec.devices:
        offer = offers.get(request.kind, DeviceOffer(kind=request.kind))
        if offer.total == 0:
            return _has(f"no {request.kind}")
        used = [grant for grant in (*taken, *granted) if grant.kind == request.kind]
        grant = _grant(offer, request, used)
        if isinstance(grant, Refusal):
            return grant
        granted.append(grant)
    return tuple(granted)


def granted(node: Node, spec: TaskSpec, load: Load) -> tuple[DeviceGrant, ...]:
    """Return the devices that the task gets on a node that no filter refuses."""
    found = devices_for(node, spec, load)
    assert not isinstance(found, Refusal), f"{node.name} was judged to have the devices"
    return found


def _grant(
    offer: DeviceOffer, request: DeviceRequest, used: Sequence[DeviceGrant]
) -> DeviceGrant | Refusal:
    """Return the devices that satisfy one request, or why there are not enough. `used` are
    taken."""
    held = {device for grant in used for device in grant.ids}
    free = [device for device in offer.ids if device not in held]
    for device in request.ids:
        if device not in free:
            is_there = device in offer.ids
            return _has(
                f"{request.kind} {device} taken" if is_there else f"no {request.kind} {device}"
            )
    if request.ids:
        return DeviceGrant(kind=request.kind, ids=request.ids)
    wanted = request.count or offer.total
    left = len(free) if offer.ids else offer.count - sum(grant.count for grant in used)
    if left < wanted:
        return _has(f"fewer than {wanted} {request.kind} free")
    if offer.ids:
        return DeviceGrant(kind=request.kind, ids=tuple(free[:wanted]))
    return DeviceGrant(kind=request.kind, count=wanted)


def value_of(key: str) -> Callable[[Node], str]:
    """Return a function that reads a node's value for a constraint key.

    It returns an empty string for an unknown key or label.
    """
    if key.startswith("node.labels."):
        label = key.removeprefix("node.labels.")
        return lambda node: node.labels.get(label, "")
    read = _reader(key)
    return lambda node: read(node)[0] if read else ""


def holds(constraint: Constraint, node: Node) -> bool:
    """Return whether the node meets the constraint; no node meets one with an unknown key."""
    return condition(constraint)(node)


@lru_cache(maxsize=MAX_CONDITIONS)
def condition(constraint: Constraint) -> Callable[[Node], bool]:
    """Return the constraint as a function of the node. Parsed constraints are cached."""
    read = _reader(constraint.key)
    wanted = constraint.value.casefold()
    if constraint.key == "node.platform.arch":
        wanted = ARCHITECTURES.get(wanted, wanted)
    is_equal = constraint.comparison is Comparison.EQUAL
    if constraint.key == "node.ip":
        return _address_condition(constraint.value, is_equal)
    if read is None:
        return lambda node: False
    if constraint.key.startswith("node.labels."):
        label = constraint.key.removeprefix("node.labels.")
        return lambda node: (node.labels.get(label, "").casefold() == wanted) is is_equal
    return lambda node: (wanted in [value.casefold() for value in read(node)]) is is_equal


def _address_condition(wanted: str, is_equal: bool) -> Callable[[Node], bool]:
    """Return whether one of the node's addresses is in the network, or none is (`!=`).

    If `wanted` is not a network, no node meets the constraint, as with an unknown key.
    """
    try:
        network = ip_network(wanted, strict=False)
    except ValueError:
        return lambda node: False
    return lambda node: any(address in network for address in addresses_of(node)) is is_equal


def addresses_of(node: Node) -> tuple[IPv4Address | IPv6Address, ...]:
    """Return the known addresses of the node: those of its host, and that of its mesh."""
    return _addresses(node.description.addresses, node.address)


@lru_cache(maxsize=MAX_CONDITIONS)
def _addresses(reported: tuple[str, ...], mesh: str) -> tuple[IPv4Address | IPv6Address, ...]:
    found: dict[IPv4Address | IPv6Address, None] = {}
    for text in (*reported, mesh.rpartition(":")[0].strip("[]")):
        with suppress(ValueError):  # the mesh address may have a host name
            found[ip_address(text)] = None
    return tuple(address for address in found if not address.is_unspecified)


def _reader(key: str) -> Callable[[Node], Sequence[str]] | None:
    """Return a function that reads a node's values for a constraint key; None if the key is
    unknown."""
    match key.split(".", 2):
        case ["node", "id"]:
            return lambda node: (node.id,)
        case ["node", "hostname"]:
            return lambda node: (node.name, node.description.hostname)
        case ["node", "role"]:
            return lambda node: (node.role.value,)
        case ["node", "platform", "os"]:
            return lambda node: (node.description.os,)
        case ["node", "platform", "arch"]:
            return lambda node: (arch_of(node),)
        case ["node", "labels", label]:
            return lambda node: (node.labels.get(label, ""),)
        case ["engine", "labels", label]:
            return lambda node: (node.description.engine_labels.get(label, ""),)
        case _:
            return None


def arch_of(node: Node) -> str:
    """Return the node's architecture by Docker's name for it."""
    return ARCHITECTURES.get(node.description.arch, node.description.arch)
