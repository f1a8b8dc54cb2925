"""Run one version of a stack on a copy of its data, request its routes, and collect failures."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

from attrs import evolve, frozen

from meshswarm.actions.backups.opening import opened
from meshswarm.actions.backups.restoring import copy_in_words
from meshswarm.actions.events import Tell, info, warning
from meshswarm.actions.files import put
from meshswarm.actions.standby.snapshots import keep
from meshswarm.actions.waiting.wait import last_lines
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.errors import Conflict, Denied, MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.decide import rehearsals
from meshswarm.features.backup.decide.copies import Copy, all_copies, copy_named
from meshswarm.features.backup.decide.route_requests import RouteRequest, fault_in, requests_of
from meshswarm.features.backup.decide.trials import slot_in, tasks_of
from meshswarm.formats.wording import listed, seconds
from meshswarm.ids import TaskId
from meshswarm.model.backup import REHEARSAL, TRIAL, Rehearsal, Restore, TrialResult, trial_files
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.commands import Command
from meshswarm.store.topics.volume_groups import DropSnapshot, KeepSnapshot
from meshswarm.store.view import Table, View

LINES = 30
"""How many last lines of a failed service are shown. Its log ends with the copy."""

ANSWER_S = 20.0
"""How long a route may take to answer. The first request often compiles code and fills caches."""

WARMING_S, AGAIN_S = 10.0, 2.0
"""For how long, and how often, a failed request is repeated. Programs often listen too early."""

_STATUS_BYTES = len("HTTP/1.1 200 ")


@frozen(kw_only=True)
class Failure:
    """A service that does not run on the copy, or a route that does not answer there."""

    service: str
    text: str
    lines: Sequence[str] = ()
    """The last lines of the service's log."""
    route: RouteRequest | None = None


@frozen(kw_only=True)
class RehearsalRun:
    """How one version of a stack has fared on a copy."""

    results: Sequence[TrialResult] = ()
    requested: Sequence[RouteRequest] = ()
    failures: Sequence[Failure] = ()
    """The services that have failed, or else the routes that have."""


async def run_on_copy(
    client: Client,
    stack: str,
    release: Rehearsal,
    files: Sequence[Content],
    tell: Tell,
    *,
    title: str = "",
    group: VolumeGroup | None = None,
) -> RehearsalRun:
    """Run the release, and remove the copy again. With `group`, run only on a clone of it."""
    if not release.specs:
        raise Conflict("none of its services can run on a copy")
    async with _copy_for(client, release, group) as (view, copy):
        key = secrets.token_hex(4)
        row = rehearsals.plan_rehearsal(view, key, stack, release, copy, must_clone=bool(group))
        tell(info(f"rehearsing on {copy_in_words(view, row) if row.parts else 'empty volumes'}"))
        if empty := sorted(rehearsals.left_empty(view, row, release.specs)):
            tell(warning(f"the rehearsal runs without the data of {listed(empty, most=5)}"))
        row, commands = await _with_files(client, evolve(row, title=title or stack), release, files)
        async with opened(client, row, tell, files=commands) as row:
            run = await _examine(client, row, tell)
    async with aclosing(client.watch(Table.RESTORES)) as views:  # the deploy needs the capacity
        async for view in views:
            if row.id not in view.restores or view.restores[row.id].is_over:
                break
    return run


async def _examine(client: Client, row: Restore, tell: Tell) -> RehearsalRun:
    """Return the results of an open rehearsal. If all its services run, request their routes."""
    assert row.rehearsal is not None, "the row was planned as a rehearsal"
    view, results = await client.read(Table.SERVICES, Table.TASKS), row.rehearsal.results
    tasks = {
        spec.name: task
        for spec in row.rehearsal.specs
        for task in tasks_of(view, row, slot_in(row, spec.name))[:1]
    }
    failures = [Failure(service=x.service, text=x.failure) for x in results if x.failure]
    running = [x for x in row.rehearsal.specs if x.name in tasks and tasks[x.name].is_live]
    requests = [] if failures else requests_of(running)
    try:
        async with asyncio.TaskGroup() as group:
            asked = [
                group.create_task(_request(client, tasks[x.service].id, x), name="request a route")
                for x in requests
            ]
    except* MeshswarmError as errors:
        raise errors.exceptions[0] from None
    failures += filter(None, (request.result() for request in asked))
    logs: dict[str, list[str]] = {}
    for name in {failure.service for failure in failures} & tasks.keys():
        task = tasks[name]
        found = await last_lines(client, task.id, name, task.status.message, tell, LINES)
        logs[name] = [f"{name} | {line}" for line in found]
    failures = [evolve(failure, lines=logs.get(failure.service, ())) for failure in failures]
    return RehearsalRun(results=results, requested=requests, failures=failures)


async def _request(client: Client, task_id: TaskId, route: RouteRequest) -> Failure | None:
    """Request a route from the task of a trial. Return the failure, unless it answers in time."""
    clock = asyncio.get_running_loop().time
    until_s = clock() + WARMING_S
    while fault := await _fault_of(client, task_id, route):
        if clock() >= until_s:
            text = f"a request for {route.address} to {route.service} {fault}"
            return Failure(service=route.service, text=text, route=route)
        await asyncio.sleep(AGAIN_S)
    return None


async def _fault_of(client: Client, task_id: TaskId, route: RouteRequest) -> str:
    """Send the request once, and return its fault. Raise if the node cannot be asked."""
    answer, connection = b"", PipeRequest(kind=PipeKind.CONNECT, port=route.port)
    try:
        async with client.pipe(task_id, connection) as pipe:
            await pipe.write(route.text)
            async with asyncio.timeout(ANSWER_S):
                while len(answer) < _STATUS_BYTES and (piece := await pipe.read()) is not None:
                    answer += piece.data
    except TimeoutError:
        return f"gets no answer within {seconds(ANSWER_S)}"
    except Denied, Unavailable:
        raise
    except MeshswarmError as error:
        return f"gets no answer: {error.message}"
    return fault_in(answer)


@asynccontextmanager
async def _copy_for(
    client: Client, release: Rehearsal, group: VolumeGroup | None
) -> AsyncIterator[tuple[View, Copy | None]]:
    """Yield the state and the copy of the data. A snapshot lasts until the end of the block."""
    view = await client.read()
    if not isinstance(source := group or rehearsals.source_for(view, release.specs), VolumeGroup):
        yield view, source
        return
    name = await keep(client, view, source, KeepSnapshot(id=source.id, label=REHEARSAL))
    try:
        view = await client.read()
        if (copy := copy_named(all_copies(view, {}, {}, {}, {}), name)) is None:
            raise Conflict(f"the snapshot of {source.title} is gone")
        yield view, copy
    finally:
        with suppress(NotFound, Unavailable):  # the leader drops it, or has done so
            await client.propose(DropSnapshot(id=source.id, name=name))


async def _with_files(
    client: Client, row: Restore, release: Rehearsal, files: Sequence[Content]
) -> tuple[Restore, list[Command]]:
    """Give new configs and secrets names of their own, since production must not get them yet."""
    names = {
        (content.kind, content.name): f"{trial_files(row)}{at}" for at, content in enumerate(files)
    }

    def renamed(spec: ServiceSpec) -> ServiceSpec:
        uses = (
            use
            if use.version
            else evolve(use, source=names.get((use.kind, use.source), use.source))
            for use in spec.task.files
        )
        return evolve(spec, task=evolve(spec.task, files=tuple(uses)))

    assert row.opening is not None, "a rehearsal is an opening"
    release = evolve(release, specs=tuple(map(renamed, release.specs)))
    commands = [
        await put(client, x.kind, names[x.kind, x.name], x.data, {TRIAL: row.id}) for x in files
    ]
    return evolve(row, opening=evolve(row.opening, rehearsal=release)), commands
