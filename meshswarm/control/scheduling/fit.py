"""Decide whether a unit of tasks fits on a node. Every decision and explanation asks here.

`occupancy` gives the load by which to judge: the node's tasks, and the claims that count.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import reduce

from attrs import evolve

from meshswarm.control.scheduling import filters
from meshswarm.control.scheduling.filters import FILTERS, Filter, Refusal
from meshswarm.control.scheduling.loads import ClaimedLoad, Load, Occupied
from meshswarm.control.scheduling.units import Unit
from meshswarm.formats.wording import listed
from meshswarm.model.node import Node
from meshswarm.model.resources import Resources
from meshswarm.model.service import TaskSpec

_AMOUNTS: Mapping[Filter, Callable[[Load], object]] = {
    filters.has_cpus: lambda load: load.nano_cpus,
    filters.has_memory: lambda load: load.memory_bytes,
    filters.has_devices: lambda load: load.devices,
}
"""The filters that judge the sum of a unit's tasks, each with the part of a load that it reads."""

CAPACITY = (*_AMOUNTS, filters.has_ports, filters.keeps_apart, filters.is_let_in)
"""The filters for all that other tasks can take away."""

BEYOND_CAPACITY = tuple(check for check in FILTERS if check not in CAPACITY)
"""The filters whose refusals no preemption can end, such as an affinity for another stack."""

WITHOUT_COMPANY = tuple(filters.keeps_apart if x is filters.keeps_company else x for x in FILTERS)
"""All filters, for tasks whose required neighbours have yet to come too."""


def fit(
    unit: Unit,
    node: Node,
    load: Occupied,
    checks: Iterable[Filter] = FILTERS,
    holders: Mapping[str, Load] | None = None,
) -> Iterator[Refusal]:
    """Yield why the node does not take the unit, the most important reason first.

    A refusal that a claim causes names the claimant. With `holders`, the load of each service on
    the node, the other refusals name these services.
    """
    for check in checks:
        if (found := _refusal(check, unit, node, load)) is None:
            continue
        cause = ""
        if isinstance(load, ClaimedLoad) and not _refusal(check, unit, node, load.of_tasks):
            shares = {
                f"{claim.claimant} claims it {claim.purpose}": claim.load for claim in load.claims
            }
            cause = _named(check, unit, node, shares, " because ")
        elif holders and check in CAPACITY and not _refusal(check, unit, node, Load()):
            cause = _named(check, unit, node, holders, " because of ")
        yield evolve(found, rest=found.rest + cause) if cause else found


def misfit(
    unit: Unit, node: Node, load: Occupied, checks: Iterable[Filter] = FILTERS
) -> Refusal | None:
    """Return the first refusal of `fit`; None if the node takes the unit."""
    return next(fit(unit, node, load, checks), None)


def fits(unit: Unit, node: Node, load: Occupied, checks: Iterable[Filter] = FILTERS) -> bool:
    """Return whether `fit` has no refusal. The scheduler asks this for thousands of nodes."""
    if len(unit.tasks) != 1:
        return not any(_refusal(check, unit, node, load) for check in checks)
    name, spec = unit.tasks[0]
    for check in checks:  # noqa: SIM110 - a generator would double the time
        if check(node, spec, load, name) is not None:
            return False
    return True


def _refusal(check: Filter, unit: Unit, node: Node, load: Load) -> Refusal | None:
    tasks = unit.tasks
    if len(tasks) > 1:
        tasks = (("", _total(tasks)),) if check in _AMOUNTS else _among_themselves(tasks)
    return next(filter(None, (check(node, spec, load, name) for name, spec in tasks)), None)


def _total(tasks: Sequence[tuple[str, TaskSpec]]) -> TaskSpec:
    specs = [spec for _, spec in tasks]
    reservations = reduce(Resources.plus, (spec.reservations for spec in specs))
    devices = tuple(device for spec in specs for device in spec.devices)
    return evolve(specs[0], reservations=reservations, devices=devices)


def _among_themselves(tasks: Sequence[tuple[str, TaskSpec]]) -> tuple[tuple[str, TaskSpec], ...]:
    """Return the tasks without the affinities that they satisfy for each other."""
    names = {name for name, _ in tasks}

    def without(spec: TaskSpec) -> TaskSpec:
        rules = (
            affinity
            for affinity in spec.placement.affinities
            if affinity.is_apart or affinity.service not in names
        )
        return evolve(spec, placement=evolve(spec.placement, affinities=tuple(rules)))

    return tuple(
        (name, without(task_spec) if task_spec.placement.affinities else task_spec)
        for name, task_spec in tasks
    )


def _named(check: Filter, unit: Unit, node: Node, shares: Mapping[str, Load], start: str) -> str:
    """Return the names of those shares of a load that the filter objects to, after `start`."""
    is_part = _AMOUNTS.get(check) or (lambda load: _refusal(check, unit, node, load))
    names = sorted(name for name, load in shares.items() if is_part(load))
    return start + listed(names, most=3) if names else ""
