"""Make the temporary service that runs on restored data, and judge its task.

*Invariant:* a trial reaches only the trials of its restore, and writes only to its own data.
"""

from attrs import evolve

from meshswarm.control.services.host_names import name_in_slot
from meshswarm.errors import Conflict, Unavailable
from meshswarm.model.backup import (
    DRILL,
    LOWEST_PRIORITY,
    TRIAL,
    YIELDING,
    Opening,
    Restore,
    trial_name,
)
from meshswarm.model.host_data import SPECIAL_FILES, is_of_host, is_within, path_of, paths_in
from meshswarm.model.network import NetworkMode, NetworkUse
from meshswarm.model.placement import Placement
from meshswarm.model.powers import HARMLESS_OPTIONS, powers_of
from meshswarm.model.probe import Probes
from meshswarm.model.resources import Resources
from meshswarm.model.service import (
    Comparison,
    Condition,
    Constraint,
    Dependency,
    HealthCheck,
    RestartCondition,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
)
from meshswarm.model.task import Health, Reason, Task, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.lookups.backups import data_name, spec_named
from meshswarm.store.view import View

START_S = 600.0
"""How long a trial may take to become healthy, beyond the start period of its health check."""

_OPTIONS = HARMLESS_OPTIONS - {"mac_address", "dns", "dns_opt", "dns_search"} | {
    "cap_add",
    "security_opt",
}


def is_drilled(spec: ServiceSpec) -> bool:
    """Return whether a drill starts the service. By default, it must be able to run alone."""
    task = spec.task
    needs_host = powers_of(task) & {"devices", "privileged"} or task.devices
    needs_socket = any(path_of(mount).endswith(".sock") for mount in task.mounts)
    is_alone = not (spec.depends_on or needs_host or needs_socket)
    ends = spec.mode.is_job or task.restart.condition is RestartCondition.NONE
    choice = spec.labels.get(DRILL)
    return choice == "true" if choice else is_alone and not ends


def start_order(view: View, spec: ServiceSpec) -> list[str]:
    """Return the service's dependencies and then the service; [] if a drill cannot start them.

    Services that only run to their end are left out, since their work is in the data.
    """
    if spec.labels.get(DRILL) == "true":
        return [spec.name]
    order: list[str] = []

    def add(service: ServiceSpec) -> bool:
        lasting = (
            x
            for x in service.depends_on
            if x.is_required and x.condition is not Condition.COMPLETED
        )
        needed = (spec_named(view, x.service) for x in lasting if x.service not in order)
        can_run = is_drilled(evolve(service, depends_on=())) and all(x and add(x) for x in needed)
        order.append(service.name)
        return can_run

    return order if add(spec) else []


def revision_at(view: View, name: str, at_ms: int) -> ServiceSpec | None:
    """Return the service as it was at this time; None if the cluster no longer has that."""
    if (service := view.service_named(name)) is None:
        return None
    kept = view.revisions[service.id]
    number = max(
        (key for key, revision in kept.items() if revision.created_at_ms <= at_ms), default=0
    )
    is_certain = number == service.revision or (number and number + 1 in kept)
    return evolve(service.spec, task=kept[number].task) if is_certain else None


def named_trial(view: View, spec: ServiceSpec, slot: str, row: Restore) -> ServiceSpec:
    """Return the `trial_spec` with the slot's host name, by which a program may find its data."""
    if name := name_in_slot(view, spec, slot.rpartition(".")[2]):
        spec = evolve(spec, task=evolve(spec.task, options={**spec.task.options, "hostname": name}))
    return trial_spec(spec, slot, row)


def trial_spec(spec: ServiceSpec, slot: str, row: Restore) -> ServiceSpec:
    """Return the service that runs the slot's task on the data which the restore has fetched."""
    mounts = (_mount(spec, mount, data_name(mount, slot), row) for mount in spec.task.mounts)
    unnamed = {
        part.target: _mount(spec, Mount(kind=MountKind.VOLUME, target=part.target), part.name, row)
        for part in row.parts
        if part.target and row.opening
    }
    by_target = {mount.target: mount for mount in mounts if mount} | unnamed
    task = evolve(
        spec.task,
        mounts=tuple(filter(None, by_target.values())),
        labels={},
        ports=(),
        networks=(_network(spec, row),) if row.is_joint else (),
        network_mode=None if row.is_joint else NetworkMode.NONE,
        network_service=None,
        pid_service=None,
        ipc_service=None,
        devices=(),
        probes=Probes(),  # the agent could not reach the task with them
        options={key: value for key, value in spec.task.options.items() if key in _OPTIONS},
        reservations=Resources(),
        placement=Placement(),
        constraints=(Constraint(key="node.id", comparison=Comparison.EQUAL, value=row.node_id),),
        restart=RestartPolicy(condition=RestartCondition.NONE),
        stop_after_s=None,
        stop_grace_period_s=spec.task.stop_grace_period_s if row.swaps else 0,
    )
    trial = ServiceSpec(name=trial_name(slot, row.id), labels={TRIAL: row.id}, task=task)
    if row.rehearsal is not None:
        return _for_release(trial, spec, row)
    return evolve(trial, task=_for_client(task, row.opening)) if row.opening else trial


def _for_release(trial: ServiceSpec, spec: ServiceSpec, row: Restore) -> ServiceSpec:
    """Return the trial for a rehearsal. It has all checks and hooks, and yields to other tasks."""
    hooks = {
        key: [{**hook, "privileged": False} for hook in spec.task.options[key]]
        for key in ("pre_start", "post_start")
        if key in spec.task.options
    }
    task = evolve(
        trial.task,
        probes=spec.task.probes,
        reservations=spec.task.reservations,
        options={**trial.task.options, **hooks, **YIELDING},
    )
    if (main := spec.task.network_service) and slot_in(row, main):
        main = trial_name(slot_in(row, main), row.id)
        task = evolve(task, networks=(), network_service=main)
        trial = evolve(trial, depends_on=(Dependency(service=main),))
    return evolve(trial, priority=LOWEST_PRIORITY, task=task)


def slot_in(row: Restore, service: str) -> str:
    """Return the slot of the service that the restore tries; "" if it tries none."""
    return next((trial for trial in row.trials if trial.rpartition(".")[0] == service), "")


def _network(spec: ServiceSpec, row: Restore) -> NetworkUse:
    names = {spec.name, spec.name.removeprefix(f"{spec.stack}_")}
    aliases = tuple(sorted(names.union(*(use.aliases for use in spec.task.networks))))
    return NetworkUse(name=f"trial-{row.id}", aliases=aliases, internal=True)


def _for_client(task: TaskSpec, opening: Opening) -> TaskSpec:
    """Return the task for an opening. Its health check runs often, and never ends the task."""
    if opening.is_idle:
        wait = ("sleep", str(2**31 - 1))
        return evolve(
            task, entrypoint=wait, command=(), healthcheck=None, healthcheck_disabled=True
        )
    if task.healthcheck_disabled:
        return task
    test = task.healthcheck.test if task.healthcheck else ()  # without one, the image's applies
    return evolve(task, healthcheck=HealthCheck(test=test, interval_s=0.5, retries=2**31 - 1))


def _mount(spec: ServiceSpec, mount: Mount, name: str, row: Restore) -> Mount | None:
    if name in row.names:
        staged = row.staged(name)
        own = Mount(kind=MountKind.VOLUME, target=mount.target, read_only=mount.read_only)
        if name in row.folders:
            source, label = f"{staged}/{mount.subpath}".rstrip("/"), mount.selinux
            return evolve(own, kind=MountKind.BIND, source=source, selinux=label)
        if row.rehearsal is not None and name in row.empties:  # filled as the deploy would fill it
            own = evolve(own, project_path=mount.project_path, content=mount.content)
        # As an external volume it is never created empty, should somebody have pruned it.
        return evolve(
            own, source=staged, external=True, subpath=mount.subpath, no_copy=mount.no_copy
        )
    if (path := path_of(mount)) and (is_of_host(path) or path in paths_in(spec, SPECIAL_FILES)):
        return mount if mount.read_only and path.startswith(("/etc/", "/usr/")) else None
    has_sockets = is_within(path, "/run") or is_within(path, "/var/run")  # writable even with `ro`
    is_harmless = not name or (mount.read_only and mount.kind is MountKind.BIND and not has_sockets)
    return mount if is_harmless else Mount(kind=MountKind.VOLUME, target=mount.target)


def tasks_of(view: View, row: Restore, slot: str) -> list[Task]:
    """Return the tasks of a slot's trial, even if its service is removed."""
    name = trial_name(slot, row.id)
    if (service := view.service_named(name)) is not None:
        return [
            view.tasks[task_id] for task_id in sorted(view.tasks_by_service.get(service.id, ()))
        ]
    return [task for task in view.tasks_on(row.node_id) if task.service_name == name]


def healthy_task(view: View, row: Restore, slot: str, *, may_end: bool = False) -> Task | None:
    """Return the task of a slot's trial once it is healthy. Raises `Conflict` if it has failed.

    With `may_end`, a task that has completed counts as healthy.
    """
    service, tasks = slot.rpartition(".")[0], tasks_of(view, row, slot)
    for task in tasks:
        if task.status.reason in (Reason.NODE_DOWN, Reason.NODE_RETURNED, Reason.VANISHED):
            raise Unavailable(f"the copy of {service} was lost with its node")
        if task.ending is Reason.PREEMPTED:
            raise Unavailable(f"the copy of {service} was preempted")
        if may_end and task.status.state is TaskState.COMPLETE:
            return task
        if task.status.state.is_terminal or task.status.health is Health.UNHEALTHY:
            why = task.status.message or task.status.reason.value
            said = "has failed" if row.rehearsal else "does not run on the restored data"
            raise Conflict(f"{service} {said}: {why}")
    return next((task for task in tasks if task.is_healthy), None)
