"""Warn about services that cannot reach each other by name.

Names resolve only among the tasks of one node. Pure.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import combinations

from attrs import frozen

from meshswarm.cli.rows import node_name
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.store.view import View

MOST_NODES = 5
"""The number of nodes that a sentence names."""

MOST_CALLED = 3
"""The number of services that a warning names as out of reach."""


@frozen(kw_only=True)
class Apart:
    """A service that cannot reach another one from some of its nodes."""

    caller: str
    called: str
    """The name of the other service in the file."""
    text: str
    """The warning, with the nodes and what to do."""


def far_apart(view: View, stack: str) -> list[str]:
    """Return warnings about services of the stack that cannot reach other services or their
    networks."""
    services = sorted(view.services_of(stack), key=lambda service: service.spec.name)
    makers = [said for one in services for said in _far_from_maker(view, one)]
    return [pair.text for pair in pairs_apart(view, stack)] + makers


def pairs_apart(view: View, stack: str) -> list[Apart]:
    """Return each pair of services in one network if the caller has tasks on a node where the
    called service has none."""
    services = sorted(view.services_of(stack), key=lambda service: service.spec.name)
    nodes = {service.id: _nodes_of(view, service) for service in services}
    only_called = _only_called(services)
    found = []
    for pair in combinations(services, 2):
        is_related = not {one.spec.name for one in pair} <= only_called
        if not is_related or not (_networks(pair[0]) & _networks(pair[1])):
            continue
        for one, other in _calls(*pair):
            alone = nodes[one.id] - nodes[other.id]
            if alone and nodes[other.id]:
                found.append(
                    Apart(
                        caller=_short_name(one.spec),
                        called=_short_name(other.spec),
                        text=_cannot_reach(one.spec, alone, other.spec, nodes[other.id]),
                    )
                )
                break
    return found


def in_one_line(stack: str, pairs: Sequence[Apart]) -> str:
    """Return one warning about several pairs, with the line that brings all services together."""
    called = Counter(pair.called for pair in pairs)
    most, _ = min(called.items(), key=lambda one: (-one[1], one[0]))
    told = [
        f"{in_words([pair.caller for pair in pairs if pair.called == name])} cannot reach {name}"
        for name in sorted(called, key=lambda name: (-called[name], name))
    ]
    more = [f"and {len(told) - MOST_CALLED} more services"] if len(told) > MOST_CALLED else []
    return (
        f"the services of {stack} run on several nodes, and names work within a host: "
        f"{', '.join(told[:MOST_CALLED] + more)}. To run all on one node: x-meshswarm: "
        f"{{placement: {{affinity: [{most}]}}}} under all but {most}"
    )


def _only_called(services: Collection[Service]) -> set[str]:
    """Return the services that others depend on and that depend on none, such as databases.

    These do not call each other.
    """
    needed = {wait.service for service in services for wait in service.spec.depends_on}
    return {one.spec.name for one in services if not one.spec.depends_on} & needed


def _short_name(spec: ServiceSpec) -> str:
    return spec.name.removeprefix(f"{spec.stack}_")


def _far_from_maker(view: View, service: Service) -> Iterator[str]:
    """Yield a sentence for each external network that exists only on other nodes, where another
    stack runs."""
    spec, nodes = service.spec, _nodes_of(view, service)
    for use in spec.task.networks if spec.replicas or spec.mode.is_global else ():
        makers = [one for one in view.sorted_services() if use.external and _makes(one, use.name)]
        there = frozenset[str]().union(*(_nodes_of(view, maker) for maker in makers))
        alone = nodes - there
        if there and (alone or not nodes):
            maker = next(one.spec for one in makers if _nodes_of(view, one))
            where = f" on {in_words(alone)}" if alone else ""
            yield (
                f"{spec.name}{where} uses the network {use.name}, which {maker.name} makes on "
                f"{in_words(there)}. {_advice(spec, maker, maker.name)}"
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


def _nodes_of(view: View, service: Service) -> frozenset[str]:
    live = (task for task in view.tasks_of(service.id) if task.is_live)
    return frozenset(name for task in live if (name := node_name(view, task.node_id)))


def _networks(service: Service) -> frozenset[str]:
    return frozenset(use.name for use in service.spec.task.networks)


def _cannot_reach(
    one: ServiceSpec, alone: frozenset[str], other: ServiceSpec, there: frozenset[str]
) -> str:
    target = _short_name(other)
    return (
        f"{one.name} on {in_words(alone)} cannot reach {target}: it runs on {in_words(there)}, "
        f"and names work within a host. {_advice(one, other, target)}"
    )


def _advice(one: ServiceSpec, other: ServiceSpec, target: str) -> str:
    """Return advice on how to make a service run beside another one. `target` is the other
    service's name in the file."""
    if _must_be_beside(one, other):
        return f"`meshswarm why {one.name}` says why it does not run beside {target}"
    return f"Under {_short_name(one)}: x-meshswarm: {{placement: {{affinity: [{target}]}}}}"


def in_words(names: Collection[str]) -> str:
    """Return `n1`, `n1 and n2`, or `n1, n2 and 5 more`."""
    *most, last = sorted(names)
    if len(names) > MOST_NODES:
        return f"{', '.join(sorted(names)[:MOST_NODES])} and {len(names) - MOST_NODES} more"
    return f"{', '.join(most)} and {last}" if most else last
