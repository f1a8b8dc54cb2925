"""Return a stack to an earlier revision, and wait until that runs."""

from collections.abc import Collection

from attrs import evolve, frozen

from meshswarm.actions.checks import before
from meshswarm.actions.checks.before import rights_first
from meshswarm.actions.checks.databases import check_databases
from meshswarm.actions.checks.effect import EMPTY_VOLUME_TABLES, check_consent, empty_volumes
from meshswarm.actions.checks.git import check_by_hand
from meshswarm.actions.events import (
    Accepted,
    Proposing,
    Recorder,
    Result,
    Tell,
    ignore,
    info,
    note,
    warning,
)
from meshswarm.actions.stacks.prefetch import changed_specs, fetch_for_rollback
from meshswarm.actions.stacks.revisions import (
    HISTORY,
    changed_by_hand,
    goal_of,
    migration_notes,
    number_of,
    runs_again,
    secrets_in_words,
)
from meshswarm.actions.standby.examination import examine_databases
from meshswarm.actions.standby.snapshots import (
    loss_in_words,
    newer_volumes,
    replayed,
    snapshots_for,
)
from meshswarm.actions.standby.takeovers import follow, switched
from meshswarm.actions.waiting.wait import TABLES, WAIT_S, change_accepted, wait
from meshswarm.client import Client
from meshswarm.control.scheduling.occupancy import shortage
from meshswarm.control.scheduling.priorities import inherited, lesser, preemptible
from meshswarm.control.scheduling.units import ANY_SLOT, Unit
from meshswarm.control.services.fallback_spec import needs_more
from meshswarm.errors import Conflict, Denied, NotFound
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.model.task import Task
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.stack_revisions import (
    find_revision,
    latest_revision,
    restored_spec,
    revision_before,
    secrets_brought_back,
)
from meshswarm.store.lookups.volume_transfers import tasks_beside
from meshswarm.store.lookups.volumes import slot_of
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.view import Table, View

SECRETS_HINT = (
    "nothing was changed; add --yes unless the old content has leaked or no longer works; "
    "to keep the new secret, deploy the earlier Compose file with it"
)


@frozen(kw_only=True)
class PlannedRollback:
    """A checked rollback. The cluster refuses it if the stack gets another revision first."""

    command: RollBackStack
    spec: StackSpec
    secrets: tuple[str, ...]
    """The secrets whose replaced contents would come back, or else such logins in variables."""
    groups: tuple[VolumeGroup, ...] = ()
    """The volume groups that return to a snapshot."""
    loss: str = ""
    """The sentence that says which writes that gives up."""
    emptiness: str = ""
    """The sentence that says which services would start without their earlier data."""


def _check_capacity(view: View, rows: list[VolumeGroup], spec: StackSpec) -> None:
    """Raise `Conflict` if the tasks that a restore of these groups stops could not start again."""
    for row in (row for row in rows if row.primary in view.nodes):
        if lack := lack_for_stack(view, rows, spec, row.primary):
            raise Conflict(
                f"the earlier version could not start with {row.title}, since {lack}",
                hint="nothing was changed; free capacity there, or first move the data: "
                f"meshswarm volume move {row.main_volume} --to NODE",
            )


def _refuse_service(view: View, stack: str) -> None:
    """Raise `NotFound` if the name is that of a service, and of no stack."""
    if stack not in view.stacks and (service := view.service_named(stack)) is not None:
        own = service.spec.stack
        whole = f", or for its whole stack: meshswarm rollback -p {own}" if own else ""
        raise NotFound(
            f"there is no stack {stack!r}, but a service of that name",
            hint=f"meshswarm rollback {stack}{whole}",
        )


async def plan_rollback(
    client: Client,
    stack: str,
    to: int | None = None,
    *,
    message: str = "",
    with_data: bool = False,
    tell: Tell = ignore,
) -> PlannedRollback:
    """Check the return to a revision, by default to the last one that succeeded before.

    `with_data` includes the stack's volume groups, as they were when that revision was left. After
    a rollback, the default is then the revision to which that has returned.

    :raises NotFound: if the stack or the revision does not exist.
    :raises Conflict: if there is no earlier revision, or if it no longer fits the cluster.
    """
    tables = (*before.TABLES, *TABLES, *HISTORY, Table.SECRETS, Table.KEPT_FILES)
    view = await client.read(*dict.fromkeys((*tables, *EMPTY_VOLUME_TABLES)))
    _refuse_service(view, stack)
    left = latest_revision(view, stack)
    if left is None and number_of(view, stack):
        raise Denied(
            f"this key is limited to other stacks, and cannot read the revisions of {stack}"
        )
    if to is None and with_data and left is not None and left.restores:
        to = left.restores  # the code is back already; one release further would cost more writes
    target = revision_before(view, stack) if to is None else find_revision(view, stack, to)
    latest = number_of(view, stack)
    if with_data:  # the history shows nothing else of that
        message = "; ".join(filter(None, ("with its data", message)))
    command = RollBackStack(
        name=stack, to=target.number, builds_on=latest, message=message, with_names=True
    )
    spec = restored_spec(view, target, with_data=with_data)
    async with rights_first(client, command):
        data = snapshots_for(view, spec, target.number) if with_data else []
        _check_capacity(view, [row for row, _ in data], spec)
        before.check_stack(view, spec, tell)
    said = f" ({target.note.message})" if target.note.message and not target.restores else ""
    origin = f"from stack revision {latest} to" if latest else "to stack revision"
    tell(info(f"rolling {stack} back {origin} {target.number}{said}"))
    check_by_hand(view, [command], tell)
    specs = () if with_data else spec.services
    logins = sorted(await check_databases(client, specs, tell, is_accepted=True))
    secrets = tuple(secrets_brought_back(view, target, with_data=with_data))
    is_good = left is not None and left.outcome is RevisionOutcome.SUCCEEDED
    if to is None and left is not None and is_good and (names := changed_by_hand(view, left)):
        tell(
            note(
                f"{listed(names)} changed after stack revision {latest}; to undo only that: "
                f"meshswarm rollback -p {stack} --to {latest}"
            )
        )
    present = (service.spec for service in view.services_of(stack))
    for line in () if with_data else migration_notes(view, target, spec, present):
        tell(note(line))
    command = evolve(command, empties_newer=any(newer_volumes(*pair) for pair in data))
    return PlannedRollback(
        command=evolve(command, snapshots={row.id: kept.name for row, kept in data}),
        spec=spec,
        secrets=secrets or tuple(f"in the login of {login}" for login in logins),
        groups=tuple(row for row, _ in data),
        loss="; ".join(loss_in_words(*pair) for pair in data),
        emptiness=empty_volumes(view, spec.services),
    )


async def roll_back(
    client: Client,
    plan: PlannedRollback,
    *,
    with_secrets: bool = False,
    with_empty_volumes: bool = False,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> Result:
    """Carry out the rollback. With `wait_s` None, return once the cluster has accepted it.

    :raises Conflict: if it brings back replaced secrets, unless `with_secrets` allows that; or if
        a service's data is gone, unless `with_empty_volumes` does.
    """
    record, name, number = Recorder(tell), plan.command.name, plan.command.to
    line = f"meshswarm rollback -p {name} --to {number}{' --with-data' if plan.groups else ''}"
    check_consent(plan.emptiness, line, record, is_allowed=with_empty_volumes)
    if plan.secrets and not with_secrets:
        raise Conflict(secrets_in_words(plan.secrets), hint=SECRETS_HINT)
    if plan.secrets:
        record(warning(secrets_in_words(plan.secrets)))
    view = await client.read(*before.TABLES)
    await fetch_for_rollback(client, changed_specs(view, plan.spec), wait_s, record)
    if not plan.groups:
        await examine_databases(client, view, plan.spec.services, record, is_accepted=True)
    async with replayed(client, [(x, plan.command.snapshots[x.id]) for x in plan.groups], record):
        record(Proposing())
        effects = (await client.propose(plan.command)).effects
    record(Accepted(effects))
    if all(effect == "unchanged" for _, effect in effects):
        record(note(f"the services are already as in stack revision {number}"))
    if wait_s is None:
        record(info(f"stack {name} returns to its revision {number}"))
        return record.result
    with change_accepted():
        made = number_of(await client.read(Table.STACKS), name)
    for row in plan.groups:
        await follow(client, row, switched(row), wait_s, record)
    gone = frozenset(service for service, effect in effects if effect == "removed")
    await wait(client, evolve(goal_of(plan.spec), gone=gone), wait_s, record)
    record(info(runs_again(name, number, made)))
    return record.result


def lack_for_stack(
    view: View, rows: Collection[VolumeGroup], stack: StackSpec, node_id: NodeId
) -> str:
    """Return what the node lacks to restart the tasks of its groups with this stack's specs."""
    volumes = {name for row in rows if row.primary == node_id for name in row.volumes}
    specs = {spec.name: spec for spec in stack.services}
    present = tasks_beside(view, node_id, volumes, with_mains=False)
    renewed = [task for task in present if task.is_live and task.service_name in specs]
    raised = inherited(stack.services, rows)
    ranks = {name: raised.get(name, spec.priority) for name, spec in specs.items()}
    databases = (task.service_name for task in renewed if specs[task.service_name].standby)
    priority = min((ranks[name] for name in databases), default=0)
    spared = (view.service_ids.get(name) for name, rank in ranks.items() if rank >= priority)
    outranks = lesser(view, priority).difference(spared)
    leaving = {*(task.id for task in renewed), *preemptible(view, node_id, outranks)}

    def shrinks(task: Task) -> bool:
        spec, old = specs.get(task.service_name), view.spec_of(task).task
        # A service with dependencies may be renewed only after the database has started.
        if spec is None or spec.depends_on or task.id in leaving:
            return False
        return needs_more(old, spec.task) and not needs_more(spec.task, old)

    def anew(tasks: Collection[Task]) -> Unit:
        return Unit(
            tasks=tuple((task.service_name, specs[task.service_name].task) for task in tasks),
            slots=frozenset((task.service_name, slot_of(task)) for task in tasks),
        )

    names = (service.spec.name for service in view.services_of(stack.name))
    removed = Unit(slots=frozenset((name, ANY_SLOT) for name in names if name not in specs))
    shrunk = anew(list(filter(shrinks, view.tasks_on(node_id))))
    return shortage(view, anew(renewed), node_id, outranks, [removed, shrunk])
