"""Warn about services that cannot reach each other, and about nodes with network problems. Pure.

Two tasks reach each other if they share a segment: both have addresses in a network that spans
hosts, or both are in the network of one engine. Nodes on loopback share their engine.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations

from attrs import frozen

from meshswarm.formats.wording import listed
from meshswarm.model.network import MAX_ADDRESSED_TASKS, is_ndots
from meshswarm.model.node import Node
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.task import Task
from meshswarm.reports.overlay import Overlay, port_troubles, users_by_network
from meshswarm.store.lookups.ports import Users
from meshswarm.store.view import View

MOST_NODES = 5
"""The number of nodes that a sentence names."""

MOST_CALLED = 3
"""The number of services that a warning names as out of reach."""


Segment = tuple[str, str]
"""The name of a network, and the part of it: `_ALL_HOSTS`, `_LOOPBACK` or the id of a node."""

_ALL_HOSTS, _LOOPBACK = "*", "127.0.0.1"

Places = set[tuple[str, frozenset[Segment]]]
"""The name of the node and the segments for each live task of a service."""


@frozen(kw_only=True)
class Apart:
    """A service that cannot reach another one from some of its nodes."""

    caller: str
    called: str
    """The name of the other service in the file."""
    reason: str
    """Why their network does not connect them, and what helps."""
    text: str
    """The warning, with the nodes and what to do."""


def far_apart(view: View, stack: str) -> list[str]:
    """Return warnings about services of the stack that cannot reach other services or their
    networks."""
    services = sorted(view.services_of(stack), key=lambda service: service.spec.name)
    makers = [said for service in services for said in _far_from_maker(view, service)]
    return [pair.text for pair in pairs_apart(view, stack)] + makers


def pairs_apart(view: View, stack: str) -> list[Apart]:
    """Return each pair of services in one network if a task of the caller reaches no task of the
    called service."""
    services = sorted(view.services_of(stack), key=lambda service: service.spec.name)
    places = {service.id: _places_of(view, service) for service in services}
    only_called = _only_called(services)
    overlay, users = Overlay(view), users_by_network(view)
    found = []
    for pair in combinations(services, 2):
        shared = _networks(pair[0]) & _networks(pair[1])
        if not shared or {service.spec.name for service in pair} <= only_called:
            continue
        for caller, called in _calls(*pair):
            alone, there = (
                _alone(places[caller.id], places[called.id]),
                _nodes(places[called.id]),
            )
            if alone and there:
                network = min(shared, key=lambda name: (name not in view.networks, name))
                reason = _reason(view, overlay, network, users[network], pair)
                target = _short_name(called.spec)
                text = (
                    f"{caller.spec.name} on {in_words(alone)} cannot reach {target} on "
                    f"{in_words(there)}: {reason}. "
                    f"{_advice(caller.spec, called.spec, target)}"
                )
                source = _short_name(caller.spec)
                found.append(Apart(caller=source, called=target, reason=reason, text=text))
                break
    return found


def _reason(
    view: View, overlay: Overlay, network: str, users: Users, services: Sequence[Service]
) -> str:
    """Return why the network does not connect all tasks of these services, and what helps."""
    if local := overlay.why_local(network, users):
        return f"the network {network} does not span hosts, since {local}"
    for service, use in users:
        if use.why_local and service in services:
            return f"`{use.why_local}` keeps {service.spec.name} within its host; remove that"
    tasks = [pair for service in services for pair in _placed(view, service)]
    lacking = [(task, node) for task, node in tasks if network not in task.addresses]
    if outside := {node.name for _, node in lacking if not node.is_wired}:
        return f"the overlay lacks {in_words(outside)}; `meshswarm node ls` says why"
    if len(view.addresses.get(network, ())) >= MAX_ADDRESSED_TASKS:
        return f"all {MAX_ADDRESSED_TASKS:,} addresses of {network} are taken; use several networks"
    names = " ".join(sorted({task.service_name for task, _ in lacking}))
    return (
        f"some tasks began without an address in {network}; run `meshswarm service restart {names}`"
    )


def node_warnings(view: View, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return the network troubles of nodes, if these services have networks or ingress ports.

    Nodes with the same trouble share a sentence. A single node needs no overlay.
    """
    if not any(spec.task.networks or any(p.is_ingress for p in spec.task.ports) for spec in specs):
        return []
    overlay, names = Overlay(view), dict[str, list[str]]()
    is_alone = len(servers := view.servers()) == 1
    for node in servers:
        for trouble in node.description.wire.problems if is_alone else overlay.troubles(node):
            names.setdefault(trouble, []).append(node.name)
    return [f"{in_words(nodes)}: {trouble}" for trouble, nodes in names.items()]


def resolver_warnings(view: View, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return a warning for each of these services whose containers do not get their `ndots`."""
    return [
        f"{spec.name}: `ndots` in `dns_opt` has no effect in a network across hosts, since the "
        "engine would then find no service by its short name"
        for spec in specs
        if any(map(is_ndots, spec.task.options.get("dns_opt", ())))
        and any(use.name in view.networks for use in spec.task.networks)
    ]


def port_warnings(view: View, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return a warning for each port of these services that is closed, or that another one has."""
    return [f"{said}: {cure}" for said, cure in port_troubles(view, specs).values()]


def service_warnings(view: View, service: Service) -> list[str]:
    """Return all warnings about the networks and ports of one service."""
    spec = service.spec
    pairs = pairs_apart(view, spec.stack) if spec.stack else []
    return [
        *(pair.text for pair in pairs if _short_name(spec) in (pair.caller, pair.called)),
        *_far_from_maker(view, service),
        *port_warnings(view, [spec]),
        *node_warnings(view, [spec]),
    ]


def in_one_line(stack: str, pairs: Sequence[Apart]) -> str:
    """Return one warning about several pairs, with the line that brings all services together."""
    called = Counter(pair.called for pair in pairs)
    most, _ = min(called.items(), key=lambda pair: (-pair[1], pair[0]))
    calls = [
        f"{in_words([pair.caller for pair in pairs if pair.called == name])} cannot reach {name}"
        for name in sorted(called, key=lambda name: (-called[name], name))
    ]
    reasons = list(dict.fromkeys(pair.reason for pair in pairs))
    more = [f"and {len(calls) - MOST_CALLED} more services"] if len(calls) > MOST_CALLED else []
    return (
        f"in {stack}, {', '.join(calls[:MOST_CALLED] + more)}: {'; '.join(reasons[:MOST_CALLED])}. "
        "Or run all on one node: x-meshswarm: "
        f"{{placement: {{affinity: [{most}]}}}} under all but {most}"
    )


def _only_called(services: Collection[Service]) -> set[str]:
    """Return the services that others depend on and that depend on none, such as databases.

    These do not call each other.
    """
    needed = {wait.service for service in services for wait in service.spec.depends_on}
    return {service.spec.name for service in services if not service.spec.depends_on} & needed


def _short_name(spec: ServiceSpec) -> str:
    return spec.name.removeprefix(f"{spec.stack}_")


def _far_from_maker(view: View, service: Service) -> Iterator[str]:
    """Yield a sentence for each external network in which the service does not reach the stack that
    defines it. A task is rejected on a node that lacks the network."""
    spec, places = service.spec, _places_of(view, service)
    externals = [use.name for use in spec.task.networks if use.external]
    for name in externals if spec.replicas or spec.mode.is_global else ():
        makers = [other for other in view.sorted_services() if _makes(other, name)]
        there = {place for maker in makers for place in _places_of(view, maker)}
        overlay, alone = Overlay(view), _alone(places, there)
        is_everywhere = name in view.networks or overlay.is_on_one_host
        if there and (alone or not (places or is_everywhere)):
            maker = next(maker.spec for maker in makers if _places_of(view, maker))
            where = f" on {in_words(alone)}" if alone else ""
            reason = _reason(view, overlay, name, users_by_network(view)[name], [service, *makers])
            yield (
                f"{spec.name}{where} cannot reach {maker.name} on {in_words(_nodes(there))}: "
                f"{reason}. {_advice(spec, maker, maker.name)}"
            )


def _makes(service: Service, network: str) -> bool:
    return any(use.name == network and not use.external for use in service.spec.task.networks)


def _calls(one: Service, other: Service) -> list[tuple[Service, Service]]:
    """Return (caller, called) for two services.

    The caller is the service that must run beside the other one or depends on it, or else the only
    one with published ports. If the specs show neither, both directions are returned.
    """
    for first, second in ((one, other), (other, one)):
        if _must_be_beside(first.spec, second.spec):
            return [(first, second)]
    for first, second in ((one, other), (other, one)):
        if any(wait.service == second.spec.name for wait in first.spec.depends_on):
            return [(first, second)]
    if bool(one.spec.task.ports) != bool(other.spec.task.ports):
        return [(one, other) if one.spec.task.ports else (other, one)]
    return [(one, other), (other, one)]


def _must_be_beside(one: ServiceSpec, other: ServiceSpec) -> bool:
    rules = one.task.placement.affinities
    return any(
        rule.service == other.name and rule.is_required and not rule.is_apart for rule in rules
    )


def _placed(view: View, service: Service) -> Iterator[tuple[Task, Node]]:
    """Yield the service's live tasks with their nodes."""
    for task in view.tasks_of(service.id):
        if task.is_live and task.node_id is not None and task.node_id in view.nodes:
            yield task, view.nodes[task.node_id]


def _places_of(view: View, service: Service) -> Places:
    found: Places = set()
    networks = _networks(service)
    for task, node in _placed(view, service) if networks else ():
        engine = _LOOPBACK if node.description.wire.is_loopback else node.id
        segments = ((name, _ALL_HOSTS if name in task.addresses else engine) for name in networks)
        found.add((node.name, frozenset(segments)))
    return found


def _nodes(places: Places) -> set[str]:
    return {node for node, _ in places}


def _alone(callers: Places, called: Places) -> set[str]:
    """Return the nodes of the callers that share no segment with a called task."""
    reached = {segment for _, segments in called for segment in segments}
    return {node for node, segments in callers if reached.isdisjoint(segments)}


def _networks(service: Service) -> frozenset[str]:
    return frozenset(use.name for use in service.spec.task.networks)


def _advice(one: ServiceSpec, other: ServiceSpec, target: str) -> str:
    """Return advice on how to make a service run beside another one. `target` is the other
    service's name in the file."""
    if _must_be_beside(one, other):
        return f"`meshswarm why {one.name}` says why it does not run beside {target}"
    line = f"x-meshswarm: {{placement: {{affinity: [{target}]}}}}"
    return f"Or run them together; under {_short_name(one)}: {line}"


def in_words(names: Collection[str]) -> str:
    """Return `n1`, `n1 and n2`, or `n1, n2 and 5 more`."""
    return listed(sorted(names), most=MOST_NODES)
