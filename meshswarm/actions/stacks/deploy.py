"""Deploy a stack: build its images, prepare and propose it, and wait until it runs."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from attrs import Factory, evolve, frozen

from meshswarm.actions.builds.choice import chosen_builds, uncertain_images
from meshswarm.actions.checks.after import (
    warn_of_crowding,
    warn_of_names,
    warn_of_ports,
    warn_of_running,
)
from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.checks.routes import confirm_routes, released, untested
from meshswarm.actions.checks.volume_groups import tell_of_protection
from meshswarm.actions.events import (
    Accepted,
    Applied,
    Effects,
    Proposing,
    Serving,
    Tell,
    ignore,
    info,
    note,
    warn,
)
from meshswarm.actions.folders.comparing import FolderEdits
from meshswarm.actions.folders.sending import edits_sent, planned_changes, take_back, with_versions
from meshswarm.actions.registries import resolving
from meshswarm.actions.registries.deploying import resolved_stack, take_logins, tell_of_digests
from meshswarm.actions.registries.pins import present_digest, with_digests
from meshswarm.actions.stacks import revisions
from meshswarm.actions.stacks.changes import (
    completed,
    left_behind,
    removed_by,
    replica_changes,
    secret_changes,
    with_restarts,
)
from meshswarm.actions.stacks.contents import put_files
from meshswarm.actions.stacks.folder import check_project, note_project
from meshswarm.actions.stacks.folder_sending import with_contents
from meshswarm.actions.stacks.folder_volumes import new_volumes, nodes_running_on, whereabouts
from meshswarm.actions.stacks.kept_variables import kept_in
from meshswarm.actions.stacks.prefetch import fetch_images, prefetch_images
from meshswarm.actions.stacks.prepare import (
    USUAL,
    Choices,
    check_data,
    folder_edits,
    in_part,
    prepare,
    state_for,
)
from meshswarm.actions.stacks.report import APPLIED_TABLES, DeployRecorder, DeployReport
from meshswarm.actions.stacks.same_images import with_kept_digests
from meshswarm.actions.stacks.selection import builds_for, part_of, with_rest
from meshswarm.actions.stacks.verdicts import verdicts_of
from meshswarm.actions.stacks.waiting_tasks import try_again, with_completed_kept, with_same_tasks
from meshswarm.actions.standby.examination import examine_databases
from meshswarm.actions.standby.protection import settled, with_declared
from meshswarm.actions.standby.snapshots import before_deploy
from meshswarm.actions.waiting.slots import WaitGoal, is_step_done
from meshswarm.actions.waiting.wait import TABLES, WAIT_S, change_accepted, wait
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.entry.services import tls_secrets
from meshswarm.errors import MeshswarmError, RolledBack, Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model.file import FileKind
from meshswarm.model.image import ProjectPath, familiar
from meshswarm.model.registry import images_needed
from meshswarm.model.resolve import Resolve
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.stack_revision import StackRevision
from meshswarm.store.commands import ScaleService
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.backups.rehearsing import rehearse
lazy from meshswarm.actions.builds.deploying import BUILDER_TABLES, build_and_push, choose_builder


@frozen(kw_only=True)
class Submitted:
    """A stack that the cluster has accepted."""

    spec: StackSpec
    effects: Effects
    without_replicas: Collection[str]
    """The services whose file leaves the number of replicas as it is."""
    folders: Mapping[str, ProjectPath] = Factory(dict)
    """The folders of the project whose volumes no task had used, by these volumes."""
    edits: Sequence[FolderEdits] = ()
    """The edits of writable folders that their volumes have got."""
    guarded: StackRevision | None = None
    """The new revision, if the cluster rolls the stack back when it fails."""
    revision: int = 0
    """The stack's revision once the cluster had accepted the deploy; 0 if it has none."""
    released: Collection[str] = ()
    """The present services that get a new release."""
    is_whole: bool = True
    """False if `spec` has only the chosen services of the stack."""
    ending: str = ""
    """The sentence that reports the success of a change that has no file."""

    @property
    def revision_note(self) -> str:
        """Return the end of a sentence that names the revision, if there is one."""
        return f" (stack revision {self.revision})" if self.revision else ""


async def deploy(
    client: Client,
    loaded: Loaded,
    choices: Choices = USUAL,
    *,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> DeployReport:
    """Deploy the stack. With `wait_s` None, return once the cluster has accepted it.

    Raises the refusals of `prepare.checked_stack` and of the cluster, and the errors of
    `waiting.wait`.
    """
    record, fetch_s = DeployRecorder(loaded, tell), WAIT_S if wait_s is None else wait_s
    built, choices = await _built(client, loaded, choices, record, fetch_s)
    stack = await submit(client, built, choices, record, fetch_s)
    await follow(client, stack, wait_s, record)
    return record.report()


async def _built(
    client: Client, loaded: Loaded, choices: Choices, tell: Tell, fetch_s: float
) -> tuple[Loaded, Choices]:
    """Return the project with its images and standbys, and the choices that `submit` needs."""
    if choices.project is not None and not choices.replace:
        await check_project(client, loaded.spec, choices.project)
    choices = await revisions.with_base(client, loaded.spec.name, choices)
    built = await with_images(client, loaded, choices, tell)
    if choices.with_logins:
        await take_logins(client, specs_of(loaded.spec), tell)
    built = await with_declared(client, built, choices.resolve, choices.only, tell, pull_s=fetch_s)
    built = await settled(client, built, tell)
    return await in_part(client, built, choices, tell)


async def rehearse_only(client: Client, loaded: Loaded, choices: Choices, *, tell: Tell) -> None:
    """Build the images, and rehearse the release after its plan. No service changes."""
    loaded, choices = await _built(client, loaded, choices, tell, WAIT_S)
    before = await state_for(client, loaded)
    spec, _ = await prepare(client, before, loaded, choices, ignore)  # the plan had its warnings
    edited = planned_changes(await folder_edits(client, before, loaded, spec, choices, ignore))
    _, spec = await _fetched(client, before, loaded, spec, choices, WAIT_S, tell)
    await rehearse(client, spec, loaded.files, tell, wanted=True, always=True, edited=edited)


async def with_images(client: Client, loaded: Loaded, choices: Choices, tell: Tell) -> Loaded:
    """Return the stack after building its images: all, none, or by default the missing ones."""
    if not builds_for(loaded, choices.only):
        if choices.rebuild:
            tell(note("nothing is built, since no service or job has `build`"))
        return loaded
    view = await client.read(
        Table.SERVICES, Table.JOBS, Table.RUNS, Table.NODES, Table.IMAGES, Table.MEMBERS
    )
    # Another project must keep its images.
    removed_by(view, loaded.spec, replace=choices.replace, left_out=loaded.left_out)
    if choices.with_logins:  # a registry that has an image spares its build
        asked = uncertain_images(view, loaded, choices.rebuild, choices.only)
        users = [x for x in specs_of(loaded.spec) if familiar(x.task.image or "") in asked]
        await take_logins(client, users, tell)
    wanted = await chosen_builds(client, view, loaded, choices.rebuild, tell, choices.only)
    if not wanted:
        return loaded
    node = choices.build_on
    if node == "auto" and view.node_named(node) is None:
        node = choose_builder(await client.read(*BUILDER_TABLES), loaded.spec, wanted).id
    return await build_and_push(client, view, loaded, wanted, node, tell)


async def submit(
    client: Client, loaded: Loaded, choices: Choices, tell: Tell, fetch_s: float = WAIT_S
) -> Submitted:
    """Prepare a stack whose images exist, and propose it with its configs and secrets.

    Before that, the nodes have `fetch_s` seconds to get the images that the stack changes.
    """
    before = await state_for(client, loaded)
    spec, bindings = await prepare(client, before, loaded, choices, tell)
    edits = await folder_edits(client, before, loaded, spec, choices, tell)
    spec = with_versions(spec, loaded, edits)
    edited = planned_changes(edits)
    choices = evolve(choices, recreated={*choices.recreated, *edited})
    part, spec = await _fetched(client, before, loaded, spec, choices, fetch_s, tell)
    wanted = choices.rehearsal_of(loaded)
    await rehearse(client, spec, loaded.files, tell, wanted=wanted, edited=edited)
    for line in _removals(effect_of(before, specs_of(spec), spec.name).removed, loaded.left_out):
        tell(info(line))
    put = await revisions.put_command(client, before, loaded, spec, choices, tell)
    put = revisions.with_files(put, versions := await put_files(client, loaded, tell))
    if choices.with_snapshots:
        await before_deploy(client, before, spec, versions, tell)
    for command in bindings:
        await client.propose(command)
    recreated = (service.name for service in part.services if service.name in choices.recreated)
    put = evolve(put, recreated=tuple(recreated))
    warn(tell, sorted(set(left_behind(before, spec.name, versions))))
    await _foresee(client, before, spec, choices, tell)
    async with edits_sent(client, loaded, edits, tell):
        tell(Proposing())
        effects = with_restarts((await client.propose(put)).effects, put.recreated)
    with change_accepted():
        for scaling in _woken(before, part):
            await client.propose(scaling)
        tell_of_digests(before, spec.services, tell)
        for line in replica_changes(before, spec):
            tell(info(line))
        tell(Accepted(effects))
        guarded = await revisions.guarded_revision(client, put, tell)
        after = await client.read(*APPLIED_TABLES)
        if choices.project is not None:
            note_project(after, spec.name, choices.project)
        tell(Applied(before=before, after=after))
        for line in (*secret_changes(before, after, spec.name), *_renewals(before, part, versions)):
            tell(info(line))
        unchanged = {name for name, effect in effects if effect == "unchanged"}
        same = with_same_tasks(before, part.services, unchanged)
        same -= set(choices.recreated)
        await try_again(client, same, tell, starts_ended=choices.starts_ended)
    return Submitted(
        spec=part,
        is_whole=not choices.only,
        effects=effects,
        without_replicas=loaded.without_replicas,
        folders=new_volumes(before, loaded, spec),
        released=tuple(released(before, after, (service.name for service in part.services))),
        edits=edits,
        guarded=guarded,
        revision=revisions.number_of(after, spec.name),
    )


async def _fetched(
    client: Client,
    before: View,
    loaded: Loaded,
    spec: StackSpec,
    choices: Choices,
    fetch_s: float,
    tell: Tell,
) -> tuple[StackSpec, StackSpec]:
    """Return the chosen part and the whole stack, once the nodes have their files and images."""
    part = part_of(spec, choices.only)
    part = await with_contents(client, before, loaded, part, tell, sends=True)
    await prefetch_images(client, before, with_rest(before, part, choices.only), fetch_s, tell)
    part = await with_kept_digests(client, before, part, fetch_s, tell)
    part = await with_completed_kept(client, before, loaded, part)
    spec = await _examined(client, before, with_rest(before, part, choices.only), choices, tell)
    await check_data(client, loaded, part_of(spec, choices.only), choices, tell, pull_s=fetch_s)
    return part, spec


async def _examined(
    client: Client, before: View, stack: StackSpec, choices: Choices, tell: Tell
) -> StackSpec:
    """Return the stack with the present digests of the databases that must keep their images."""
    accepts = choices.accepts_database_changes
    held = await examine_databases(client, before, stack.services, tell, is_accepted=accepts)
    warn(tell, held.values())
    return with_digests(
        stack, lambda x: present_digest(before, x) if x.name in held else x.task.image_digest
    )


async def _foresee(
    client: Client, before: View, stack: StackSpec, choices: Choices, tell: Tell
) -> None:
    await choices.foresee(stack)
    if not choices.git_attempt:  # those deploys run on the leader, which a forecast would block
        await warn_of_crowding(client, before, stack, tell)


def _renewals(before: View, stack: StackSpec, versions: Mapping[str, int]) -> Iterator[str]:
    for spec in (service for service in stack.services if before.service_named(service.name)):
        if any(versions.get(f"secret/{name}", 0) > before.index for name in tls_secrets(spec)):
            yield f"{spec.name} gets a new certificate"
    for job in (job for job in stack.jobs if before.job_named(job.name)):
        names = {use.source for use in job.service.task.files if use.kind is FileKind.SECRET}
        for name in sorted(x for x in names if versions.get(f"secret/{x}", 0) > before.index):
            yield f"{job.name} gets a new version of the secret {name} with its next run"


def _woken(before: View, stack: StackSpec) -> Iterator[ScaleService]:
    """Yield the replicas of stopped, autoscaled services, since `PutStack` cannot set them."""
    for spec in stack.services:
        present = before.service_named(spec.name)
        if spec.autoscale is not None and present is not None and is_stopped(present.spec):
            yield ScaleService(service_id=present.id, replicas=spec.replicas)


async def follow(client: Client, stack: Submitted, wait_s: float | None, tell: Tell) -> None:
    """Wait until the stack runs and its routes are in force, and report how the deploy ended.

    With `wait_s` None, report only what is known already.
    """
    name = stack.spec.name
    with change_accepted():
        if wait_s is not None:
            await _await_stack(client, stack, wait_s, tell)
            return
        view = await client.read(Table.SERVICES, Table.NODES, Table.NETWORKS)
    warn_of_names(view, name, tell=tell)
    progress = f"`meshswarm ps {name}` shows its progress"
    tell(info(f"stack {name} accepted; {progress}{stack.revision_note}"))


async def _await_stack(client: Client, stack: Submitted, wait_s: float, tell: Tell) -> None:
    spec, rollouts = stack.spec, (await client.read(Table.ROLLOUTS)).rollouts
    goal = WaitGoal(
        paused=frozenset(key for key, rollout in rollouts.items() if rollout.phase.is_paused),
        whole=frozenset(service.name for service in spec.services),
        gone=frozenset(name for name, effect in stack.effects if effect == "removed"),
        specs={service.name: service.task for service in spec.services},
        is_step=True,
    )
    known: list[str] = []
    if any(service.task.ports for service in spec.services):
        known = warn_of_ports(await client.read(Table.SERVICES), spec.services, tell=tell)
    try:
        async with revisions.following_rollback(client, stack.guarded, wait_s, tell):
            await wait(client, goal, wait_s, tell)
    except MeshswarmError as error:
        if isinstance(error, RolledBack):
            await take_back(client, stack.edits, tell)
        await revisions.name_successor(client, error, spec.name, stack.revision)
        await revisions.add_rollback_hint(client, error, spec.name, stack.revision, goal)
        view = await client.read(*TABLES)
        warn_of_names(view, spec.name, known, tell=tell)  # this may be the cause
        raise
    view = await client.read(*TABLES, Table.HTTP_ENTRIES, Table.OBSERVATIONS)
    for line in (*_ending(view, stack), *untested(view, stack.released)):
        tell(info(line))
    warn_of_names(view, spec.name, known, tell=tell)
    warn_of_running(view, goal.whole, tell)
    tell_of_protection(view, spec.services, tell)
    await confirm_routes(client, view, spec, tell)
    verdicts = []
    with suppress(Unavailable):  # the deploy has succeeded, whatever becomes of the managers now
        verdicts = await verdicts_of(client, await client.read(), [spec.name])
    tell(Serving(view, next(iter(verdicts), None)))


def _removals(removed: list[str], left_out: Collection[str]) -> Iterator[str]:
    """Yield which services and jobs the deploy removes, and why."""
    if gone := [name for name in removed if name not in left_out]:
        yield f"removing what is no longer in the file: {', '.join(gone)}"
    if unchosen := [name for name in removed if name in left_out]:
        yield f"removing services whose profile is not chosen: {', '.join(unchosen)}"


def _ending(view: View, stack: Submitted) -> Iterator[str]:
    """Yield how the deploy ended: what runs, has completed or is paused after its step."""
    spec = stack.spec
    resting = [
        f"{service.spec.name} is paused "
        f"{'after its step' if is_step_done(rollout) else 'by hand'}: "
        f"{rollout.well} of {service.spec.replicas} tasks have the new version; "
        f"`meshswarm service resume {service.spec.name}` continues"
        for service in view.services_of(spec.name)
        if (rollout := view.rollouts.get(service.id)) is not None and rollout.phase.is_paused
        if not rollout.has_failed
    ]
    over = completed(view, spec.name)
    ended = f"; {', '.join(over)} {'has' if len(over) == 1 else 'have'} completed" if over else ""
    if resting and stack.revision:
        yield f"stack {spec.name} is rolled out in part{stack.revision_note}"
    subject = f"{'' if stack.is_whole else 'the chosen part of '}stack {spec.name}"
    done = stack.ending or f"{subject} runs as the file says"
    if not stack.ending and any(kept_in(service) for service in specs_of(spec)):
        done += ", with the variables from the dashboard"
    yield from resting or [f"{done}{stack.revision_note}{ended}"]
    for volume, folder in stack.folders.items():
        if nodes := nodes_running_on(view, spec.name, volume):
            yield whereabouts(volume, folder, nodes)
    for service in spec.services:
        if service.replicas == 0 and service.autoscale is not None:
            yield f"{service.name} is idle at 0 replicas; autoscaling starts it when it is needed"
        elif service.replicas == 0 and service.name in stack.without_replicas:
            yield f"{service.name} keeps 0 replicas, as `service scale` has set them"


async def build(client: Client, loaded: Loaded, choices: Choices, *, tell: Tell = ignore) -> None:
    """Build the images, and store them in the cluster for the next deploy."""
    if choices.project is not None:
        await check_project(client, loaded.spec, choices.project)
    await with_images(client, loaded, evolve(choices, rebuild=True), tell)
    images = {build.image for build in builds_for(loaded, choices.only) if "@" not in build.image}
    tell(Accepted(tuple((image, "built") for image in sorted(images))))


async def pull(
    client: Client, loaded: Loaded, only: Collection[str], timeout_s: float, *, tell: Tell = ignore
) -> None:
    """Let the nodes get the images that a deploy would run, except those that it would build.

    :raises Unavailable: if no suitable node answers. See also `fetch_images`.
    """
    built = {name for build in loaded.builds for name in build.recipe.names}
    specs = specs_of(part_of(loaded.spec, only))
    names = [
        spec.name for spec in specs if images_needed(spec.task) and spec.task.image not in built
    ]
    if not names:
        tell(note("nothing is pulled, since these services run no image of a registry"))
        tell(Accepted(()))
        return
    stack = await resolved_stack(client, part_of(loaded.spec, names), Resolve.ALWAYS, tell)
    ready = await fetch_images(client, stack.name, list(specs_of(stack)), timeout_s, tell)
    fetched = [spec for spec in specs_of(stack) if spec.name in ready]
    try:
        resolving.note_pulls(await client.read(*resolving.DATA_IMAGE_TABLES), fetched)
    except OSError as error:
        raise MeshswarmError(
            f"cannot note the pulled images for the next deploy: {error}",
            hint="meshswarm up -d --pull always",
        ) from error
    tell(Accepted(tuple((name, "image ready") for name in sorted(ready))))
    if missing := sorted(set(names) - ready):
        raise Unavailable(f"no node got the image of {listed(missing)}", hint="meshswarm node ls")
