"""Find the tasks that must share a node.

`ties.finding.bonds_of` defines which slots move together, and a volume group stores the result as
its services. This module finds the tasks that these slots are meant to have.
"""

from collections.abc import Collection, Iterable, Iterator, Set

from attrs import evolve, frozen

from meshswarm.control.colocation.finding import bonded, bonds_of, partners_of
from meshswarm.control.colocation.groups import groups_in
from meshswarm.control.scheduling.priorities import priority_of
from meshswarm.control.scheduling.sidecars import sidecars_of
from meshswarm.control.services.fallback_spec import fallback_spec
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slots import Slot, is_halted, slots_of
from meshswarm.control.standby.wanted import company_of, volumes_in
from meshswarm.control.volumes.host_volumes import data_for
from meshswarm.ids import NodeId
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.volume_groups import group_among, members_of
from meshswarm.store.lookups.volumes import names_on, slot_of
from meshswarm.store.view import View

ANY_SLOT, NO_SLOT = "", "-"


@frozen(kw_only=True)
class Unit:
    """Tasks that are to start on one node."""

    tasks: tuple[tuple[str, TaskSpec], ...] = ()
    """The name of each task's service, and the task's spec."""
    slots: frozenset[tuple[str, str]] = frozenset()
    """The slots that these tasks fill, by the name of their service. Their claims do not count."""
    priority: int = 0
    parts: tuple[Unit, ...] = ()
    """The parts that can start without each other: each a main container with its sidecars."""
    is_essential: bool = False
    """Whether this part has the service that the data is for."""
    needs: tuple[Unit, ...] = ()
    """The other parts without which this essential one cannot start."""

    def fills(self, name: str, slot: str) -> bool:
        """Return whether a task of the unit is meant for this slot."""
        return (name, slot) in self.slots or (name, ANY_SLOT) in self.slots

    @property
    def essentials(self) -> list[Unit]:
        """Return the parts without which the data is of no use."""
        return [unit for unit in self.parts if unit.is_essential]

    def without(self, slots: Set[tuple[str, str]]) -> Unit:
        """Return this part without its tasks in these slots."""
        names = {name for name, _ in self.slots - slots}
        tasks = tuple(task for task in self.tasks if task[0] in names)
        return evolve(self, tasks=tasks, slots=self.slots - slots)


def single(view: View, name: str, spec: TaskSpec, slots: Iterable[object] = (ANY_SLOT,)) -> Unit:
    """Return the unit of one task, for one of these slots. `spec` includes its sidecars' needs."""
    names = (name, *(sidecar.spec.name for sidecar in sidecars_of(view, name)))
    return Unit(tasks=((name, spec),), slots=frozenset((x, str(n)) for n in slots for x in names))


def part_of(view: View, services: Collection[Service], number: int, slot: str = "") -> Unit:
    """Return the next tasks of these services in one slot. The first service gives the priority."""
    return Unit(
        tasks=tuple(
            (service.spec.name, fallback_spec(view, service, [number])) for service in services
        ),
        slots=frozenset((service.spec.name, slot or str(number)) for service in services),
        priority=priority_of(view, next(iter(services))),
    )


def unit_of(view: View, node_id: NodeId, volumes: Collection[str]) -> Unit:
    """Return the tasks that are meant to run wherever these volumes of the node are."""
    if (row := group_among(view, volumes, (node_id,))) is not None:
        slots = [
            (x, n, bool(x.standby) and x.name in row.services)
            for x, n in _slots_of_volume_group(view, row)
        ]
    else:
        going = residents_with(view, node_id, volumes)
        slots = [(x.spec, int(x.slot), bool(x.volumes)) for x in going if x.slot.isdecimal()]
    numbers = {spec.name: _numbers_to_run(view, spec) for spec, _, _ in slots}
    running = {(x.name, n): is_essential for x, n, is_essential in slots if n in numbers[x.name]}
    parts = []
    for name, number in running:
        if (main := view.find_service(name)).spec.task.main_service is None:
            others = (x for x in sidecars_of(view, name) if (x.spec.name, number) in running)
            family = [main, *others]
            is_essential = any(running[service.spec.name, number] for service in family)
            parts.append(evolve(part_of(view, family, number), is_essential=is_essential))
    return Unit(
        tasks=tuple(task for unit in parts for task in unit.tasks),
        slots=frozenset(slot for unit in parts for slot in unit.slots),
        priority=max((unit.priority for unit in parts), default=0),
        parts=tuple(
            _with_needs(view, unit, parts) if unit.is_essential else unit for unit in parts
        ),
    )


def _with_needs(view: View, part: Unit, parts: Iterable[Unit]) -> Unit:
    names = needed_by(view, [name for name, _ in part.tasks])
    return evolve(part, needs=tuple(unit for unit in parts if unit.tasks[0][0] in names))


def _slots_of_volume_group(view: View, row: VolumeGroup) -> Iterator[tuple[ServiceSpec, int]]:
    """Yield the slots of the group's services. If each slot has its own volumes, only one does."""
    members = members_of(view, row)
    for spec in members:
        for number in _numbers_to_run(view, spec):
            if any(not row.volumes.isdisjoint(volumes_in(member, number)) for member in members):
                yield spec, number
    needed = needed_by(view, row.services)
    for spec in company_of(view, row)[0] if needed else ():
        if spec.name in needed:
            yield from ((spec, number) for number in _numbers_to_run(view, spec))


def needed_by(view: View, services: Collection[str]) -> list[str]:
    """Return the other services without which these cannot start on a node."""
    names = list(services)
    for name in names:  # the list grows until no service needs another one
        service = view.service_named(name)
        names += (
            partner
            for partner in (partners_of(service.spec) if service else ())
            if partner not in names
        )
    return names[len(services) :]


def _numbers_to_run(view: View, spec: ServiceSpec) -> list[int]:
    """Return the slots of a replicated service that have a live task, or are to get one."""
    service = view.service_named(spec.name)
    if service is None or spec.mode.is_job or spec.mode.is_global:
        return []
    present = {
        slot.number: slot for slot in slots_of(view.tasks_of(service.id)) if not slot.is_left
    }
    numbers = [*present, *(n for n in range(1, spec.replicas + 1) if n not in present)]
    slots = (present.get(number, Slot(number=number)) for number in numbers[: spec.replicas])
    return [slot.number for slot in slots if goes_on(service, slot)]


def goes_on(service: Service, slot: Slot) -> bool:
    """Return whether the slot has a live task, or is to get its next one."""
    if slot.live is not None:
        return True
    return not (is_halted(slot) or stays_down(slot, service.spec.task.restart, service.revision))


@frozen(kw_only=True)
class Resident:
    """A slot of a service or job that has data or a task on a node."""

    spec: ServiceSpec
    slot: str
    volumes: frozenset[str]
    """Its named volumes and paths on that node."""


def residents_with(view: View, node_id: NodeId, volumes: Collection[str]) -> list[Resident]:
    """Return the node's slots that use these volumes, and all that must share a node with them."""
    residents = {(x.spec.name, x.slot): x for x in _residents(view, node_id)}
    groups = groups_in(view)
    bonds = {slot: bonds_of(x.spec, x.slot, x.volumes, groups) for slot, x in residents.items()}
    users = [slot for slot, x in residents.items() if not x.volumes.isdisjoint(volumes)]
    (going,) = bonded(bonds, [users])
    return [residents[slot] for slot in going]


def _residents(view: View, node_id: NodeId) -> Iterator[Resident]:
    tasks = view.tasks_on(node_id)
    placed = {(task.service_name, slot_of(task)) for task in tasks if task.is_live}
    stopped = {(task.service_name, slot_of(task)) for task in tasks if _awaits_transfer(view, task)}
    bound = {
        (row.service, row.slot) for row in view.held_volumes.values() if names_on(row, node_id)
    }
    for name, slot in sorted(placed | stopped | bound):
        service, job = view.service_named(name), view.job_named(name)
        if (spec := job.spec.service if job else service.spec if service else None) is None:
            continue
        held, volumes = view.held_volumes.get(f"{name}.{slot}"), data_for(spec, spec.task, slot)
        is_used = (name, slot) in placed or held is None
        here = volumes if is_used or held is None else volumes.keys() & names_on(held, node_id)
        yield Resident(spec=spec, slot=slot, volumes=frozenset(here))


def _awaits_transfer(view: View, task: Task) -> bool:
    """Return whether a transfer has stopped the task, and no successor has a node yet."""
    if task.ending is not Reason.VOLUME_TRANSFER:
        return False
    others = (other for other in view.tasks_of(task.service_id) if other.slot == task.slot)
    return not any(other.node_id and other.created_at_ms > task.created_at_ms for other in others)
