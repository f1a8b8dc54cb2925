"""Tell which services are between two tasks, and which slots lack a task on their node."""

from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from functools import cached_property

from attrs import frozen

from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.databases import program_of
from meshswarm.model.node import NodeState
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import STOPPED_OUTSIDE, DesiredState, Health, Reason, Task, TaskState
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.volume_groups import takes_capacity
from meshswarm.store.lookups.volumes import slot_of
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View

# --- services that are between two tasks on purpose -----------------------------------------------


def dependents_of(view: View, names: Iterable[str]) -> set[ServiceId]:
    """Return the services that depend on one of these, directly or through others."""
    found: set[ServiceId] = set()
    waiting = list(names)
    while waiting:
        new = set(view.dependents.get(waiting.pop(), ())) - found
        found |= new
        waiting += (view.services[service_id].spec.name for service_id in new)
    return found


def clients_of(view: View, service: Service) -> set[ServiceId]:
    """Return the services that need this one while they run. This relation has no cycles.

    Many files omit `depends_on`. So a well-known database or queue counts as needed by its whole
    stack, except by other such programs and by the services on which those depend.
    """
    spec = service.spec
    found = dependents_of(view, [spec.name])
    if spec.stack and program_of(spec.task):
        stack = view.services_of(spec.stack)
        known = {other.id for other in stack if program_of(other.spec.task)}
        others = (other for other in stack if other.id not in known)
        found |= {
            other.id for other in others if not known & dependents_of(view, [other.spec.name])
        }
    return found


def is_replaced(view: View, service: Service) -> bool:
    """Return whether no task of the service is ready, because of a planned replacement.

    A failure of the new task ends that state, unless a rollout still retries or rolls back. So does
    the failure of its rollout.
    """
    spec, ids = service.spec, view.tasks_by_service.get(service.id, ())
    if spec.mode.is_job or not (spec.replicas or spec.mode.is_global):
        return False
    is_rolled_out = service.id in view.rollouts and view.rollouts[service.id].phase.is_active
    # The state does not say whether a task that is not ready has been ready before.
    early = (Health.STARTING, Health.NOT_READY) if is_rolled_out else (Health.STARTING,)

    def has_started(task: Task) -> bool:
        is_running = task.is_live and task.status.state is TaskState.RUNNING
        return is_running and task.status.health not in early

    if any(
        has_started(task := view.tasks[task_id]) and not _goes_off(view, task) for task_id in ids
    ):
        return False
    tasks = view.tasks_of(service.id)
    may_end = spec.task.restart.condition is not RestartCondition.ANY
    if may_end and any(task.status.state is TaskState.COMPLETE for task in tasks):
        return False  # a migration
    if any(map(has_started, tasks)):
        return True
    former = [task for task in tasks if not task.is_live]
    if is_rolled_out:
        return any(_was_stopped(view, task) for task in former)
    if any(_has_failed_rollout(view, task) for task in tasks if task.is_live):
        return False
    last = max(former, key=lambda task: task.created_at_ms, default=None)
    if last is None or not _was_stopped(view, last):
        return False
    return len(former) < len(tasks) or last.ending is Reason.VOLUME_TRANSFER


def should_run(view: View, service: Service) -> bool:
    """Return whether the service is meant to have a task: it is not a job, stopped or done."""
    spec = service.spec
    if spec.mode.is_job or not (spec.replicas or spec.mode.is_global):
        return False
    tasks = () if spec.task.restart.condition is RestartCondition.ANY else view.tasks_of(service.id)
    return not any(task.status.state is TaskState.COMPLETE for task in tasks)


def is_taken_over(view: View, service: Service, groups: Sequence[VolumeGroup]) -> bool:
    """Return whether no task of the service is ready, because one of its groups changes primary.

    That lasts until the first task on the new primary is ready, or has ended.
    """
    tasks = view.tasks_of(service.id)
    running = (task for task in tasks if task.is_live and task.status.state is TaskState.RUNNING)
    if any(task.status.health is not Health.STARTING for task in running):
        return False
    last = last_placed(service.id, (task for task in tasks if not task.is_live))
    left = {row.last_switch.source for row in groups if row.last_switch}
    has_moved = last is not None and last.node_id in left - {row.primary for row in groups}
    return has_moved or any(row.takeover for row in groups)


def _has_failed_rollout(view: View, task: Task) -> bool:
    """Return whether a rollout has created the task, and has then stopped with failures."""
    rollout = view.rollouts.get(task.service_id)
    if rollout is None or not (rollout.has_failed or rollout.failed):
        return False
    return rollout.started_at_ms <= task.created_at_ms <= rollout.since_ms


def _goes_off(view: View, task: Task) -> bool:
    """Return whether the task's host shuts down, and no successor can start before its end."""
    node = view.nodes.get(task.node_id or NodeId(""))
    if node is None or not node.is_shutting_down:
        return False
    has_data = any(not mount.read_only for mount in view.spec_of(task).task.mounts)
    return has_data or node.state in (NodeState.SUSPECT, NodeState.DOWN)


def _was_stopped(view: View, task: Task) -> bool:
    """Return whether the task stops for a successor, or has ended with a reboot."""
    if task.status.state is TaskState.FAILED:
        return task.status.reason in STOPPED_OUTSIDE
    node = view.nodes.get(task.node_id or NodeId(""))
    is_heard = node is not None and node.state is not NodeState.DOWN
    is_orderly = task.status.state is TaskState.SHUTDOWN or (
        is_heard and not task.status.state.is_terminal
    )
    is_asked = task.desired is DesiredState.SHUTDOWN
    return is_asked and is_orderly and task.ending in (Reason.NONE, Reason.VOLUME_TRANSFER)


# --- slots that lack a task on their node ---------------------------------------------------------
# Only services that others can crowd out count. The result is a function of the view. It is
# computed from an earlier result, by the rows that differ.


Place = tuple[ServiceId, str]
"""The service of a main container, and a slot that it has in common with its sidecars."""

Families = Mapping[ServiceId, tuple[ServiceId, ...]]
"""For each service, that of its main container, followed by those of all sidecars."""


@frozen(kw_only=True)
class Vacancies:
    """The vacant places of one view."""

    families: Families = Map()
    nodes: Map[Place, NodeId] = Map()
    """The node of each place whose main container has ended, or runs without a sidecar."""
    task_ids: Map[Place, frozenset[TaskId]] = Map()
    """The tasks of every place, vacant or not."""

    @cached_property
    def services(self) -> frozenset[ServiceId]:
        """The services of the main containers that have a vacant place."""
        return frozenset(service_id for service_id, _ in self.nodes)

    def on(self, node_id: NodeId) -> list[Place]:
        """Return the vacant places on the node, sorted."""
        return sorted(place for place, other in self.nodes.items() if other == node_id)

    def following(self, before: View, view: View) -> tuple[Vacancies, set[NodeId | None]]:
        """Return the vacancies of `view`, given that these are those of `before`.

        Also return the nodes on which a task or a vacancy has changed.
        """
        families = self.families if view.services is before.services else _families(view)
        if not families:
            return Vacancies(), set(self.nodes.values())
        nodes, task_ids = self.nodes.mutate(), self.task_ids.mutate()
        changed = set(view.tasks.differing(before.tasks))
        if families is not self.families and families != self.families:
            new = (key for key, family in families.items() if self.families.get(key) != family)
            changed.update(task_id for key in new for task_id in view.tasks_by_service.get(key, ()))
            for place in (x for x in self.task_ids if families.get(x[0]) != self.families[x[0]]):
                del task_ids[place]
                nodes.pop(place, None)
        old = list(filter(None, map(before.tasks.get, changed)))
        present = list(filter(None, map(view.tasks.get, changed)))
        touched = {task.node_id for task in (*old, *present)}
        for place in _file(task_ids, families, old, present):
            touched.add(nodes.pop(place, None))
            if not (tasks := [view.tasks[task_id] for task_id in task_ids[place]]):
                del task_ids[place]
            elif (node_id := _vacant_on(families[place[0]], tasks)) is not None:
                touched.add(nodes.setdefault(place, node_id))
        found = Vacancies(families=families, nodes=nodes.finish(), task_ids=task_ids.finish())
        return found, touched


def _file(
    task_ids: MutableMapping[Place, frozenset[TaskId]],
    families: Families,
    old: Iterable[Task],
    new: Iterable[Task],
) -> set[Place]:
    """Take the old tasks out of their places, add the new ones, and return these places."""
    places = set[Place]()
    for tasks, change in ((old, frozenset.difference), (new, frozenset.union)):
        for task in (task for task in tasks if task.service_id in families):
            places.add(place := (families[task.service_id][0], slot_of(task)))
            task_ids[place] = change(task_ids.get(place, frozenset()), (task.id,))
    return places


def last_placed(service_id: ServiceId, tasks: Iterable[Task]) -> Task | None:
    """Return the service's newest task that has or had a node. A live one is preferred."""
    placed = (task for task in tasks if task.service_id == service_id and task.node_id is not None)
    return max(placed, key=lambda task: (task.is_live, task.fencing.index, task.id), default=None)


def _vacant_on(family: Sequence[ServiceId], tasks: Sequence[Task]) -> NodeId | None:
    if len(family) == len(tasks) == 1 and tasks[0].is_live:
        return None
    if (main := last_placed(family[0], tasks)) is None:
        return None
    present = {task.service_id for task in tasks if task.is_live and task.node_id == main.node_id}
    return None if present.issuperset(family) else main.node_id


def _families(view: View) -> Families:
    services = [service for service in view.services.values() if not service.spec.mode.is_job]
    rules = (rule for service in services for rule in service.spec.task.placement.affinities)
    shunned = {rule.service for rule in rules if rule.is_apart}
    needy = {x.id for x in services if takes_capacity(x.spec.task) or x.spec.name in shunned}
    sidecars: dict[ServiceId, set[ServiceId]] = {}
    for service in services if needy else ():
        if (main := _main_of(view, service)) is not None:
            sidecars.setdefault(main.id, set()).add(service.id)
    found = ((main, *sorted(others - {main})) for main, others in sidecars.items())
    return {key: family for family in found if not needy.isdisjoint(family) for key in family}


def _main_of(view: View, service: Service) -> Service | None:
    """Return the service whose namespaces this one shares, or else this one; None if it is gone."""
    seen, found = set[ServiceId](), service
    while (name := found.spec.task.main_service) is not None:
        seen.add(found.id)
        if (main := view.service_named(name)) is None or main.id in seen:
            return None
        found = main
    return None if found.spec.mode.is_job else found
