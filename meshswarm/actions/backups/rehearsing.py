"""Run a release on a copy of its stack's data, and refuse it if it fails there.

A rehearsal that a user has asked for must pass. The default one, of a release with a migration,
stops the release only if a migration or another part fails where the present version does not.
"""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from functools import partial

from attrs import evolve, frozen

from meshswarm.actions.backups.rehearsal_run import Failure, RehearsalRun, run_on_copy
from meshswarm.actions.events import Event, Level, Notice, Tell, ignore, info, note, warning
from meshswarm.actions.stacks.changes import completed
from meshswarm.actions.stacks.contents import has_content
from meshswarm.actions.standby.snapshots import is_release
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.features.backup.decide import rehearsals
from meshswarm.formats.wording import count, listed, seconds, span
from meshswarm.ids import Version
from meshswarm.model.backup import Rehearsal
from meshswarm.model.file import pin_key
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.stack_revisions import migrations_of
from meshswarm.store.view import Table, View

WITHOUT = "to go on without a rehearsal, deploy with --no-rehearse"

LONGEST_S = 300
"""How long the default rehearsal may delay a release."""

LOOK_S = 2.0
"""How often the default rehearsal checks that its node has memory and disk space left."""


class RehearsalFailed(MeshswarmError):
    """The new version fails on the copy, and the present one does not."""


class RehearsalUnknown(MeshswarmError):
    """The new version fails on the copy, but the copy may be the reason."""


@frozen(kw_only=True)
class _Candidate:
    """A stack that is about to be deployed, and how it differs from the state in `view`."""

    view: View
    stack: StackSpec
    changed: set[str]
    """The services that get other tasks."""
    files: Sequence[Content]
    """The new configs and secrets."""
    edited: Collection[str] = ()
    """The services that mount a folder with edits, which a copy of the data lacks."""


async def rehearse(
    client: Client,
    stack: StackSpec,
    files: Sequence[Content],
    tell: Tell,
    *,
    wanted: bool | None,
    always: bool = False,
    edited: Collection[str] = (),
) -> None:
    """Rehearse the stack with these configs and secrets, if it starts other tasks, or `always`.

    `wanted` is the user's choice, or None for the default. The `edited` services mount a folder
    with edits that the copy lacks.

    :raises MeshswarmError: if the release fails. If `wanted`, also if the result is unknown.
    """
    if wanted is False or not (wanted or migrations_of(stack)):
        return
    view = await client.read()
    files = [x for x in files if not await has_content(client, x, view.file(x.kind, x.name))]
    candidate = _Candidate(
        view=view, stack=stack, changed=_changed(view, stack, files), files=files, edited=edited
    )
    if not wanted:
        await _by_default(client, candidate, tell)
    elif not (candidate.changed or always):
        tell(note("nothing is rehearsed, since no service changes"))
    else:
        if edited:
            tell(
                warning(
                    f"the rehearsal runs {listed(sorted(edited))} without your edits of folders"
                )
            )
        try:
            await _rehearse(client, candidate, tell)
        except (Conflict, NotFound) as error:
            raise Conflict(
                f"the release cannot be rehearsed: {error.message}",
                details=error.details,
                hint="; ".join(filter(None, ("no service was changed", error.hint, WITHOUT))),
            ) from None


def foretell(
    view: View,
    stack: StackSpec,
    changed: set[str],
    wanted: bool | None,
    edited: Collection[str] = (),
) -> list[Notice]:
    """Return what a plan says about the rehearsal of a release that changes these services."""
    said = "the release will be rehearsed on a copy of the data first"
    if wanted is not None:
        return [note(said)] if wanted and changed else []
    try:
        group = _default_group(view, stack, changed, edited)
    except Conflict as error:
        return [note(f"the release will not be rehearsed: {error.message}")]
    return [note(f"{said}, since it runs {listed(_migrations(stack, changed))}")] if group else []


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


async def _rehearse(
    client: Client, candidate: _Candidate, tell: Tell, group: VolumeGroup | None = None
) -> None:
    """Run the release, and after a failure the present version. The default names a `group`."""
    view, stack, changed = candidate.view, candidate.stack, candidate.changed
    release, run = release_of(view, stack, changed), partial(run_on_copy, client, stack.name)
    if left := sorted(x.name for x in stack.services if not rehearsals.can_rehearse(x)):
        tell(warning(f"the rehearsal leaves out {listed(left)}: meshswarm help rollouts"))
    new, old = await run(release, candidate.files, tell, group=group), RehearsalRun()
    if group is not None:
        new = _without_unsure(new, _unsure(stack, candidate.edited))
    if failed := next((x for x in new.failures if view.service_named(x.service)), None):
        tell(info(f"{failed.service} has failed on the copy; trying the present version there"))
        present, title = _present(view, release, failed), f"{stack.name} as it runs now"
        old = await run(present, (), ignore, title=title, group=group)
    judge(new, old, release.migrations, is_strict=group is None)
    for failure in new.failures:
        tell(warning(f"on the copy, {failure.text}, but the present version fails there too"))
    tell(info("; ".join(("the rehearsal has passed", *_findings(release, new, changed)))))
    tested = {*release.migrations, *(request.service for request in new.requested)}
    started = (x for x in release.specs if x.name in changed and x.name not in tested)
    if unchecked := [x.name for x in started if not (x.task.healthcheck or x.task.probes)]:
        said = "unless the image has one, a start that answers only with errors passes too"
        tell(note(f"the file has no health check for {listed(unchecked)}; {said}"))


def _present(view: View, new: Rehearsal, failed: Failure) -> Rehearsal:
    """Return the present version of the services that had started before the failure."""
    stages = rehearsals.stages_of(new.specs)
    last = next(at for at, stage in enumerate(stages) if failed.service in (x.name for x in stage))
    started = stages if failed.route else stages[: last + 1]
    present = (view.service_named(spec.name) for stage in started for spec in stage)
    specs = (x.spec for x in present if x and rehearsals.can_rehearse(x.spec))
    return evolve(new, specs=tuple(specs))


def judge(
    new: RehearsalRun, old: RehearsalRun, migrations: Collection[str], *, is_strict: bool
) -> None:
    """Raise `RehearsalFailed` or `RehearsalUnknown`, unless the new version has passed.

    A route that fails in both versions does not count. A service or route that the present version
    lacks may fail only because the copy has no internet, so it counts only if `is_strict`.
    Each of the `migrations` counts even if it is new, since it would change the data of production.
    """
    known = {failure.route for failure in old.failures if failure.route}
    if not (failures := [failure for failure in new.failures if failure.route not in known]):
        return
    if broken := next((failure for failure in old.failures if not failure.route), None):
        raise RehearsalUnknown(
            "the result of the rehearsal is unknown, since the present version fails there too",
            details=[f"new: {failures[0].text}", *failures[0].lines, f"present: {broken.text}"],
            hint=f"no service was changed. The copy has no internet, so leave {broken.service} out "
            f"with `x-meshswarm: {{backup: {{drill: false}}}}` if it needs that; {WITHOUT}",
        )
    must_work = {*migrations, *old.requested, *(result.service for result in old.results)}
    worse = [failure for failure in failures if (failure.route or failure.service) in must_work]
    if not (worse or is_strict):
        raise RehearsalUnknown(
            "the result of the rehearsal is unknown, since only a new service or route fails there",
            details=[failures[0].text],
        )
    failed = (worse or failures)[0]
    raise RehearsalFailed(
        f"the release has failed its rehearsal: {failed.text}",
        details=failed.lines,
        hint="no service or data was changed; try a fix with `meshswarm plan --rehearse`. If the "
        "copy only lacks the internet, another stack or memory, deploy with --no-rehearse or "
        "`rehearse: false`",
    )


def _findings(release: Rehearsal, run: RehearsalRun, changed: Collection[str]) -> Iterator[str]:
    for result in run.results:
        if result.service in (*changed, *release.migrations):
            verb = "took" if result.service in release.migrations else "was ready after"
            yield f"{result.service} {verb} {span(max(1_000, round(result.took_ms, -3)))}"
    if answered := len(run.requested) - len(run.failures):
        yield f"{count(answered, 'route')} answered"


# --- the default ----------------------------------------------------------------------------------


def _migrations(stack: StackSpec, changed: Collection[str]) -> list[str]:
    return [spec.name for spec in migrations_of(stack) if spec.name in changed and spec.replicas]


def _unsure(stack: StackSpec, edited: Collection[str]) -> set[str]:
    """Return the services that may fail on a copy only because it lacks the edits of folders.

    A migration counts only if it mounts such a folder, or waits for a migration that does.
    """
    migrations, unsure = {spec.name for spec in migrations_of(stack)}, set(edited)
    for _ in stack.services:
        for spec in stack.services:
            needed = {dependency.service for dependency in spec.depends_on}
            # Any service may need the schema, whether or not it waits for the migration.
            if unsure & (needed & migrations if spec.name in migrations else needed | migrations):
                unsure.add(spec.name)
    return unsure


def _without_unsure(run: RehearsalRun, unsure: Collection[str]) -> RehearsalRun:
    """Return the run without the failures of these services. Raise if it has no other ones."""
    failures = [failure for failure in run.failures if failure.service not in unsure]
    if run.failures and not failures:
        raise RehearsalUnknown(
            "the result of the rehearsal is unknown, since the copy lacks your edits of folders",
            details=[run.failures[0].text],
        )
    return evolve(run, failures=failures)


def _default_group(
    view: View, stack: StackSpec, changed: set[str], edited: Collection[str]
) -> VolumeGroup | None:
    """Return the volume group on whose clone the release is rehearsed by default.

    Return None for a first deploy, and for a release without a changed migration or without data.

    :raises Conflict: if the release cannot be rehearsed cheaply and safely.
    """
    migrations = _migrations(stack, changed)
    is_deployed = any(view.service_named(spec.name) for spec in stack.services)
    if not (migrations and is_deployed and rehearsals.data_for(view, stack.services)):
        return None
    if _unsure(stack, edited).issuperset(migrations):
        raise Conflict(f"a copy of the data lacks your edits of folders for {listed(migrations)}")
    release = release_of(view, stack, changed)
    if not {*migrations} & {*release.migrations}:
        raise Conflict(f"{listed(migrations)} cannot run on a copy")
    return rehearsals.group_to_clone(view, release.specs)


async def _by_default(client: Client, candidate: _Candidate, tell: Tell) -> None:
    """Rehearse a release with a migration. Raise only `RehearsalFailed`, and report all else."""
    stack, changed = candidate.stack, candidate.changed
    try:
        if (group := _default_group(candidate.view, stack, changed, candidate.edited)) is None:
            return
    except Conflict as error:
        tell(note(f"the release is not rehearsed: {error.message}"))
        return
    try:
        async with asyncio.timeout(LONGEST_S), asyncio.TaskGroup() as tasks:
            await _check_node(client, group, stack)
            reason = f"this release runs {listed(_migrations(stack, changed))}"
            tell(info(f"{reason}, so it is rehearsed first; --no-rehearse skips that"))
            watching = tasks.create_task(_watch_node(client, group), name="protect production")
            await _rehearse(client, candidate, partial(_softly, tell), group)
            watching.cancel()
    except TimeoutError:
        why = f"it took more than {seconds(LONGEST_S)}"
        tell(warning(f"the release goes on without the result of its rehearsal: {why}"))
    except ExceptionGroup as errors:
        match errors.exceptions[0]:
            case RehearsalUnknown() as unknown:
                tell(warning(f"the release goes on, but {unknown.message} ({unknown.details[0]})"))
            case MeshswarmError() as obstacle if not isinstance(obstacle, RehearsalFailed):
                why = ": ".join((obstacle.message, *obstacle.details[:1]))
                tell(warning(f"the release goes on without a rehearsal: {why}"))
            case other:
                raise other from None


def _softly(tell: Tell, event: Event) -> None:
    """Pass warnings on as notes, since nobody has asked for the rehearsal that they are about."""
    match event:
        case Notice(Level.WARNING, text):
            tell(note(text))
        case _:
            tell(event)


async def _watch_node(client: Client, group: VolumeGroup) -> None:
    while True:
        await asyncio.sleep(LOOK_S)
        await _check_node(client, group)


async def _check_node(client: Client, group: VolumeGroup, stack: StackSpec | None = None) -> None:
    """Raise `Conflict` unless the primary can spare a copy, or a second `stack` as it runs now."""
    view = await client.read(Table.NODES, *([Table.TASKS] if stack else []))
    node = rehearsals.clone_node(view, group)
    stats = await client.stats(node.id, tasks=stack is not None)
    used = {
        task.service_name: stats.tasks[task.id].memory_bytes
        for task in view.tasks_on(node.id)
        if stack and task.stack == stack.name and task.id in stats.tasks
    }
    rehearsals.check_memory(node.name, stats, sum(used.values()))
