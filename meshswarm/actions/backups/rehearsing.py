"""Run a release on a copy of its stack's data, and refuse it unless it works there."""

import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress

from attrs import evolve

from meshswarm.actions.backups.opening import opened
from meshswarm.actions.backups.restoring import copy_in_words
from meshswarm.actions.events import Tell, ignore, info, note, warning
from meshswarm.actions.files import put
from meshswarm.actions.stacks.changes import completed
from meshswarm.actions.stacks.contents import has_content
from meshswarm.actions.standby.snapshots import is_release, keep
from meshswarm.actions.waiting.wait import last_lines
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.decide import rehearsals
from meshswarm.features.backup.decide.copies import Copy, all_copies, copy_named
from meshswarm.features.backup.decide.trials import slot_in, tasks_of
from meshswarm.formats.wording import listed, span
from meshswarm.ids import Version
from meshswarm.model.backup import REHEARSAL, TRIAL, Rehearsal, Restore, TrialResult, trial_files
from meshswarm.model.file import pin_key
from meshswarm.model.probe import Probes
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.standby import VolumeGroup
from meshswarm.store.commands import Command
from meshswarm.store.lookups.stack_revisions import migrations_of
from meshswarm.store.topics.standby import DropSnapshot, KeepSnapshot
from meshswarm.store.view import Table, View

WITHOUT = "to go on without a rehearsal, deploy with --no-rehearse"

LINES = 30
"""How many last lines of a failed service are shown. Its log ends with the copy."""


async def rehearse(
    client: Client, stack: StackSpec, files: Sequence[Content], tell: Tell, *, always: bool = False
) -> None:
    """Rehearse the stack with these configs and secrets, if it starts other tasks, or `always`.

    :raises MeshswarmError: if the release fails, or if the result is unknown.
    """
    view = await client.read()
    files = [x for x in files if not await has_content(client, x, view.file(x.kind, x.name))]
    changed = _changed(view, stack, files)
    if not (changed or always):
        tell(note("nothing is rehearsed, since no service changes"))
        return
    release = release_of(view, stack, changed)
    if left := sorted(x.name for x in stack.services if not rehearsals.can_rehearse(x)):
        tell(warning(f"the rehearsal leaves out {listed(left)}: meshswarm help rollouts"))
    try:
        results, lines = await _run(client, stack.name, release, files, tell)
        failed = next((result for result in results if result.failure), None)
        old = failed and await _failure_of_present(client, view, stack.name, release, failed, tell)
    except (Conflict, NotFound) as error:
        raise Conflict(
            f"the release cannot be rehearsed: {error.message}",
            details=error.details,
            hint="; ".join(filter(None, ("no service was changed", error.hint, WITHOUT))),
        ) from None
    if failed and old:
        raise MeshswarmError(
            "the result of the rehearsal is unknown, since the present version fails there too",
            details=[f"new: {failed.failure}", *lines, f"present: {old.failure}"],
            hint=f"no service was changed. The copy has no internet, so leave {old.service} out "
            f"with `x-meshswarm: {{backup: {{drill: false}}}}` if it needs that; {WITHOUT}",
        )
    if failed:
        raise MeshswarmError(
            f"the release has failed its rehearsal: {failed.failure}",
            details=lines,
            hint="no service or data was changed; try a fix with `meshswarm plan --rehearse`",
        )
    times = (
        f"; {result.service} "
        f"{'took' if result.service in release.migrations else 'was ready after'} "
        f"{span(max(1_000, round(result.took_ms, -3)))}"
        for result in results
        if result.service in (*changed, *release.migrations)
    )
    tell(info(f"the rehearsal has passed{''.join(times)}"))
    started = (x for x in release.specs if x.name in changed and x.name not in release.migrations)
    if unchecked := [
        x.name for x in started if not x.task.healthcheck and x.task.probes == Probes()
    ]:
        said = "unless the image has one, a start that answers only with errors passes too"
        tell(note(f"the file has no health check for {listed(unchecked)}; {said}"))


def _changed(view: View, stack: StackSpec, files: Sequence[Content]) -> set[str]:
    """Return the services that get other tasks, if these configs and secrets are new."""
    uses = {(use.kind, use.source) for service in stack.services for use in service.task.files}
    versions = {pin_key(*use): row.version for use in uses if (row := view.file(*use))}
    versions |= {pin_key(content.kind, content.name): Version(view.index + 1) for content in files}
    return {service.name for service in stack.services if is_release(view, service, versions)}


def release_of(view: View, stack: StackSpec, changed: set[str]) -> Rehearsal:
    """Return the services that run after the deploy, without those that have done their work."""
    migrations = {spec.name for spec in migrations_of(stack)}
    jobs = (service.name for service in stack.services if service.mode.is_job)
    done = {*completed(view, stack.name), *jobs} - changed
    specs = [service for service in stack.services if service.name not in done]
    specs = [
        spec
        for spec in specs
        if rehearsals.can_rehearse(spec) and (spec.replicas or spec.autoscale)
    ]
    return Rehearsal(
        specs=tuple(specs), migrations=tuple(x.name for x in specs if x.name in migrations)
    )


async def _failure_of_present(
    client: Client, view: View, stack: str, new: Rehearsal, failed: TrialResult, tell: Tell
) -> TrialResult | None:
    """Run the present version on another copy. Return its first failure, if it has one."""
    if view.service_named(failed.service) is None:
        return None
    tell(info(f"{failed.service} has failed on the copy; trying the present version there"))
    stages = rehearsals.stages_of(new.specs)
    last = next(at for at, stage in enumerate(stages) if failed.service in (x.name for x in stage))
    present = (view.service_named(spec.name) for stage in stages[: last + 1] for spec in stage)
    specs = tuple(
        service.spec for service in present if service and rehearsals.can_rehearse(service.spec)
    )
    old = evolve(new, specs=specs)
    results, _ = await _run(client, stack, old, (), ignore, title=f"{stack} as it runs now")
    return next((result for result in results if result.failure), None)


async def _run(
    client: Client,
    stack: str,
    release: Rehearsal,
    files: Sequence[Content],
    tell: Tell,
    *,
    title: str = "",
) -> tuple[Sequence[TrialResult], list[str]]:
    """Return the results of the services, and the last lines of the first one that has failed."""
    if not release.specs:
        raise Conflict("none of its services can run on a copy")
    lines: list[str] = []
    async with _copy_for(client, release) as (view, copy):
        row = rehearsals.plan_rehearsal(view, secrets.token_hex(4), stack, release, copy)
        tell(info(f"rehearsing on {copy_in_words(view, row) if row.parts else 'empty volumes'}"))
        if empty := sorted(rehearsals.left_empty(view, row, release.specs)):
            tell(warning(f"the rehearsal runs without the data of {listed(empty, most=5)}"))
        row, commands = await _with_files(client, evolve(row, title=title or stack), release, files)
        async with opened(client, row, tell, files=commands) as row:
            results = row.rehearsal.results if row.rehearsal else ()
            view = await client.read(Table.SERVICES, Table.TASKS)
            for name in [result.service for result in results if result.failure][:1]:
                for task in tasks_of(view, row, slot_in(row, name))[:1]:
                    found = await last_lines(
                        client, task.id, name, task.status.message, tell, LINES
                    )
                    lines = [f"{name} | {line}" for line in found]
    async with aclosing(client.watch(Table.RESTORES)) as views:  # the deploy needs the capacity
        async for view in views:
            if row.id not in view.restores or view.restores[row.id].is_over:
                break
    return results, lines


@asynccontextmanager
async def _copy_for(client: Client, release: Rehearsal) -> AsyncIterator[tuple[View, Copy | None]]:
    """Yield the state and the copy of the data. A snapshot lasts until the end of the block."""
    view = await client.read()
    if not isinstance(source := rehearsals.source_for(view, release.specs), VolumeGroup):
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
