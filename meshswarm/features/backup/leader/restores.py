"""Take a restore, a drill or an opening through its present phase."""

import asyncio
import logging
from functools import partial

from attrs import asdict, evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.backup.decide.rehearsals import may_end, patience_of, stages_of, to_repeat
from meshswarm.features.backup.decide.trials import (
    START_S,
    healthy_task,
    named_trial,
    revision_at,
    slot_in,
    tasks_of,
)
from meshswarm.features.backup.leader.saved_service import SavedService, saved_service
from meshswarm.features.backup.leader.session import LONGEST_S, Session
from meshswarm.features.backup.leader.shipping import ship
from meshswarm.formats.wording import seconds
from meshswarm.ids import Version
from meshswarm.model.backup import (
    TRIAL,
    Origin,
    Rehearsal,
    Restore,
    RestorePhase,
    TrialResult,
    trial_files,
    trial_name,
)
from meshswarm.model.backup_messages import (
    DISCARD,
    EXECUTE,
    FETCH,
    FetchOrder,
    Repository,
    TaskCommand,
)
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.file import FileKind, KeptFile
from meshswarm.model.registry import images_needed
from meshswarm.model.service import ServiceSpec
from meshswarm.model.task import Health, Task, TaskState
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.commands import (
    PutConfig,
    PutSecret,
    PutService,
    RemoveConfig,
    RemoveSecret,
    RemoveService,
)
from meshswarm.store.lookups.archives import archived
from meshswarm.store.lookups.backups import spec_named, time_of_copy
from meshswarm.store.lookups.volume_transfers import is_lost, name_of
from meshswarm.store.topics.backups import AdvanceRestore, MarkOpened
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.backups")

MAX_ATTEMPTS = 10
"""The attempts of a restore whose node or leader fails. They outlast a restart of the node."""

_UNTIL_POSTGRES_ANSWERS = """
command -v pg_isready || exec sleep 3
silent=0
until pg_isready -q -h 127.0.0.1; do
    [ $? = 1 ] || [ $((silent += 1)) -lt 50 ] || break
    sleep 0.2
done
"""
"""Waits through a recovery (code 1), but only 10 s for a server that may listen elsewhere."""

LAST_WAL_S = 30.0
"""How long a restore waits for the WAL of the data that it replaces, and retains anyway."""

SNAPSHOT_S = 60.0
"""How long a preview waits for the snapshot that it clones."""

PLACING_S = 30.0
"""How long the trial of a rehearsal may wait for free capacity."""

SETTLE_S, UNCHECKED_S = 3.0, 10.0
"""How long a trial must stay up after its health check has passed, and if it has no such check."""


async def carry_on(session: Session, row: Restore) -> None:
    """Do the work of the restore's phase, and record the next phase."""
    if row.phase.is_open:
        await _advance(session, row, RestorePhase.FETCHING)
        await _attempt(session, session.view.restores[row.id])
    elif row.phase is RestorePhase.SWAPPING:
        await session.until(partial(_is_swapped, row))
        transfer = session.view.volume_transfers.get(row.staging)
        failure = transfer.message if transfer and transfer.phase.is_failure else ""
        await _advance(session, row, RestorePhase.CLEANING, failure)
    else:
        await _clean(session, row)


async def _attempt(session: Session, row: Restore) -> None:
    try:
        async with asyncio.timeout(LONGEST_S):
            await _prepare(session, row)
        if row.opening is not None:
            return
        is_done = row.is_drill or not row.names
        for volume, database in () if is_done else archived(session.view).items():
            if volume in row.names:  # the swap ends its line, so its last seconds are sent now
                await wait_at_most(LAST_WAL_S, ship(session, database, is_forced=True))
        await _advance(session, row, RestorePhase.CLEANING if is_done else RestorePhase.SWAPPING)
    except TimeoutError:
        why = f"it took more than {seconds(LONGEST_S)}"
        await _advance(session, row, RestorePhase.CLEANING, why)
    except MeshswarmError as error:
        if isinstance(error, Unavailable) and row.attempt < MAX_ATTEMPTS:
            raise
        await _advance(session, row, RestorePhase.CLEANING, error.sentence)


async def _prepare(session: Session, row: Restore) -> None:
    """Fetch the data, and run the trials on it. The service itself runs on meanwhile."""
    await _end_trials(session, row)
    order = FetchOrder(repository=Repository(url="", password=b""), restore=row)
    if row.origin is None and not row.is_blank:
        async with session.pruning:
            order = evolve(order, repository=session.credentials.repository)
        lines = {part.recovery.line for part in row.parts if part.recovery}
        for database in archived(session.view).values():
            if database.archive.line in lines:
                await ship(session, database, is_forced=True)
        specs = filter(None, (spec_named(session.view, x.rpartition(".")[0]) for x in row.slots))
        images = (images_needed(x.task)[0] for x in specs if database_of(x.task) == POSTGRES)
        order = evolve(order, image=next(images, None) if lines else None)
    if row.preview and row.origin:
        await _await_snapshot(session, row, row.origin)
    _check_node(session.view, row)
    await session.order(row.node_id, FETCH, order)
    if row.trials:
        await _advance(session, row, RestorePhase.TRYING)
    if row.opening is not None:
        await (_rehearse(session, row, row.rehearsal) if row.rehearsal else _open(session, row))
        return
    importing = set() if row.is_joint else {dump.service for dump in row.imports}
    for slot in sorted(row.trials, key=lambda trial: trial.rpartition(".")[0] not in importing):
        if (spec := spec_named(session.view, service := slot.rpartition(".")[0])) is None:
            raise Conflict(f"{service} was removed meanwhile")
        await _try(session, row, slot, spec)
        if not row.is_joint:
            await _end_trials(session, row)


async def _await_snapshot(session: Session, row: Restore, origin: Origin) -> None:
    """Wait until the primary has taken the snapshot that a preview clones."""
    group_id, _, name = origin.key.partition("/")

    def is_taken(view: View) -> bool:
        group = view.volume_sets.get(group_id)
        kept = [snapshot for snapshot in group.kept if snapshot.name == name] if group else []
        if group is None or group.primary != row.node_id or not kept:
            raise Conflict("the data that it was to clone has moved")
        return kept[0].is_taken

    try:
        async with asyncio.timeout(SNAPSHOT_S):
            await session.until(is_taken)
    except TimeoutError:
        node = name_of(session.view, row.node_id)
        raise Conflict(f"{node} has not taken a snapshot within {seconds(SNAPSHOT_S)}") from None


async def _open(session: Session, row: Restore) -> None:
    remark = ""
    for slot in row.trials:
        spec, remark = await spec_for(session, row, slot.rpartition(".")[0])
        await _try(session, row, slot, spec)
    await session.propose(MarkOpened(id=row.id, attempt=row.attempt, remark=remark))


async def _rehearse(session: Session, row: Restore, release: Rehearsal) -> None:
    """Run the release until a service fails. The trials stay, since the client reads logs."""
    uses = [
        x
        for service in release.specs
        for x in service.task.files
        if x.source.startswith(trial_files(row))
    ]
    await session.until(lambda view: all(view.file(x.kind, x.source) for x in uses))
    results: dict[str, TrialResult] = {}
    for stage in stages_of(release.specs):
        while stage:
            await _end_trials(
                session, evolve(row, trials=tuple(slot_in(row, x.name) for x in stage))
            )
            try:
                async with asyncio.TaskGroup() as group:
                    plays = [group.create_task(_play(session, row, x), name="trial") for x in stage]
            except* MeshswarmError as errors:
                raise errors.exceptions[0] from None
            results |= {play.result().service: play.result() for play in plays}
            stage = to_repeat(release, stage, results)
        if any(result.failure for result in results.values()):
            break
    else:  # a later service may have made an earlier one fail
        for spec in release.specs:
            try:
                healthy_task(session.view, row, slot_in(row, spec.name), may_end=may_end(spec))
            except Conflict as error:
                results[spec.name] = TrialResult(service=spec.name, failure=error.message)
    await session.propose(MarkOpened(id=row.id, attempt=row.attempt, results=(*results.values(),)))


async def _play(session: Session, row: Restore, spec: ServiceSpec) -> TrialResult:
    """Run one service of a release until it has completed, or has stayed ready for a while."""
    slot, clock = slot_in(row, spec.name), asyncio.get_running_loop().time
    must_end = row.rehearsal is not None and spec.name in row.rehearsal.migrations
    patience_s = patience_of(spec, must_end=must_end)
    reached = partial(_healthy, session, row, slot, patience_s, may_end=must_end or may_end(spec))
    await session.propose(PutService(spec=named_trial(session.view, spec, slot, row)))
    await _started(session, row, slot)
    began_s = clock()
    try:
        task = await reached(must_end=must_end)
        took_ms = round(1_000 * (clock() - began_s))
        if not task.status.state.is_terminal:
            await _settle(session, row, slot, spec, task)
            await reached()
    except Conflict as error:
        return TrialResult(service=spec.name, failure=error.message)
    return TrialResult(service=spec.name, took_ms=took_ms)


async def _started(session: Session, row: Restore, slot: str) -> None:
    """Wait until the trial has its image and has started. A delay says nothing of the release."""

    def has_started(view: View) -> bool:
        _check_node(view, row)
        return any(task.status.state >= TaskState.RUNNING for task in tasks_of(view, row, slot))

    try:
        async with asyncio.timeout(PLACING_S):
            await session.until(lambda view: any(x.node_id for x in tasks_of(view, row, slot)))
        async with asyncio.timeout(START_S):
            await session.until(has_started)
    except TimeoutError:
        why = [task.status.message for task in tasks_of(session.view, row, slot)]
        raise Conflict(": ".join(filter(None, (f"{slot} cannot start", *why)))) from None


async def _try(session: Session, row: Restore, slot: str, spec: ServiceSpec) -> None:
    await session.propose(PutService(spec=named_trial(session.view, spec, slot, row)))
    check = spec.task.healthcheck
    patience_s = START_S + (check.start_period_s if check else 0)
    task = await _healthy(session, row, slot, patience_s)
    await _settle(session, row, slot, spec, task)
    await _healthy(session, row, slot, patience_s)


async def _settle(session: Session, row: Restore, slot: str, spec: ServiceSpec, task: Task) -> None:
    """Give a healthy trial the time to fail, and let it import its dump."""
    is_checked = task.status.health is not Health.NONE
    commands = [dump.command for dump in row.imports if dump.service == spec.name]
    if row.opening is None or row.rehearsal or commands:
        await asyncio.sleep(SETTLE_S if is_checked else UNCHECKED_S)
    if row.opening and not (is_checked or row.opening.is_idle):
        await _until_started(session, row, task, spec)
    for argv in commands:
        await _healthy(session, row, slot, START_S)
        command = TaskCommand(task_id=task.id, argv=argv, timeout_s=LONGEST_S)
        await session.order(row.node_id, EXECUTE, command)


async def _until_started(session: Session, row: Restore, task: Task, spec: ServiceSpec) -> None:
    """Give a program without a health check the time to start."""
    if database_of(spec.task) == POSTGRES:
        argv = ("sh", "-c", _UNTIL_POSTGRES_ANSWERS)
        try:
            await session.order(
                row.node_id, EXECUTE, TaskCommand(task_id=task.id, argv=argv, timeout_s=START_S)
            )
        except MeshswarmError as error:  # if the task has ended, its status has the better reason
            log.info("cannot wait for the database of restore %s: %s", row.id, error.message)
        else:
            return
    await asyncio.sleep(SETTLE_S)


async def _healthy(
    session: Session,
    row: Restore,
    slot: str,
    patience_s: float,
    *,
    may_end: bool = False,
    must_end: bool = False,
) -> Task:
    def found(view: View) -> Task | None:
        _check_node(view, row)
        task = healthy_task(view, row, slot, may_end=may_end)
        return None if must_end and task and not task.status.state.is_terminal else task

    try:
        async with asyncio.timeout(patience_s):
            return await session.until(found)
    except TimeoutError:
        why = [task.status.message for task in tasks_of(session.view, row, slot)]
        said = "has not completed" if must_end else "was not healthy"
        late = f"{slot} {said} on the restored data within {seconds(patience_s)}"
        raise Conflict(": ".join(filter(None, (late, *why)))) from None


def _check_node(view: View, row: Restore) -> None:
    if is_lost(view, row.node_id):
        raise Unavailable(f"{name_of(view, row.node_id)} went down")


async def _end_trials(session: Session, row: Restore) -> None:
    """Remove the temporary services, and wait until their tasks are gone."""
    for slot in row.trials:
        if (service := session.view.service_named(trial_name(slot, row.id))) is not None:
            await session.propose(RemoveService(service_id=service.id))

    def are_gone(view: View) -> bool:
        if is_lost(view, row.node_id):
            return True
        if row.preview and not row.is_over:
            return not any(task.stack == row.title for task in view.tasks_on(row.node_id))
        return not any(tasks_of(view, row, slot) for slot in row.trials)

    await session.until(are_gone)


def _is_swapped(row: Restore, view: View) -> bool:
    transfer = view.volume_transfers.get(row.staging)
    if transfer is None or transfer.phase.is_over:
        return True
    return not transfer.phase.is_open and is_lost(view, row.node_id)


async def _clean(session: Session, row: Restore) -> None:
    await _end_trials(session, row)
    await remove_files(session, row)
    try:
        _check_node(session.view, row)
        await session.order(row.node_id, DISCARD, row)
    except Unavailable:
        if row.phase is RestorePhase.LEFT:
            raise
        await _advance(session, row, RestorePhase.LEFT)
        return
    except MeshswarmError as error:  # `volume prune --all` removes what is left
        if row.preview:  # the next preview with this name must not find the data
            raise
        log.warning("the staged data of restore %s is left: %s", row.id, error.message)
    await _advance(session, row, RestorePhase.OVER)


async def _advance(session: Session, row: Restore, phase: RestorePhase, failure: str = "") -> None:
    command = AdvanceRestore(id=row.id, attempt=row.attempt, phase=phase, failure=failure)
    await session.propose(command)


# --- the spec with which a copy is opened: the image, configs and secrets of its time -------------


async def spec_for(session: Session, row: Restore, name: str) -> tuple[ServiceSpec, str]:
    """Return the service's spec for an opening, and a remark if today's spec must be used."""
    assert row.opening is not None, "other trials show that the present spec works"
    view, why = session.view, "the cluster no longer has the release of that time"
    at_ms = time_of_copy(view, row)
    if spec := revision_at(view, name, at_ms):
        return spec, ""
    try:
        saved = None if row.origin else await saved_service(session, row.backup, name)
    except Unavailable:
        raise
    except MeshswarmError as error:
        saved, why = None, f"the saved state cannot be read ({error.message})"
    if saved and row.opening.stack in ("", saved.spec.stack or row.opening.stack):
        images = (view.images.get(digest) for digest in saved.digests)
        if all(image and not image.is_discarded for image in images):
            return await _with_files(session, row, saved), ""
        why = "the cluster no longer has the build of that time"
    if (present := spec_named(view, name)) is None:
        raise Conflict(f"{name} was removed, and {why}", hint="deploy it again, or use --to FILE")
    return present, f"{why}, so the copy runs with today's image and secrets" if at_ms else ""


async def _with_files(session: Session, row: Restore, saved: SavedService) -> ServiceSpec:
    """Store the saved configs and secrets under names of the trial."""
    task, encryption, uses = saved.spec.task, session.manager.encryption, []
    for number, (use, (data, key_id)) in enumerate(zip(task.files, saved.contents, strict=True)):
        name, labels = f"{trial_files(row)}{number}", {TRIAL: row.id}
        if use.kind is FileKind.CONFIG:
            await session.propose(PutConfig(name=name, data=data, labels=labels))
        else:
            old = KeptFile(
                kind=use.kind,
                name=use.source,
                data=data,
                key_id=key_id,
                digest=b"",
                version=use.version,
            )
            new = await encryption.seal(name, encryption.opened(old))
            await session.propose(PutSecret(name=name, labels=labels, **asdict(new)))
        uses.append(evolve(use, source=name, version=Version(0)))
    return evolve(saved.spec, task=evolve(task, files=tuple(uses)))


async def remove_files(session: Session, row: Restore) -> None:
    """Remove the configs and secrets that were stored for the restore's trial."""
    view = session.view
    for rows, removal in ((view.configs, RemoveConfig), (view.secrets, RemoveSecret)):
        own = [name for name in rows if name.startswith(trial_files(row))]
        for name in (key for key in own if rows[key].labels.get(TRIAL) == row.id):
            await session.propose(removal(name=name))
