"""Deploy one stack of a checkout, as a client with the rights of its source."""

import asyncio
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.actions.builds.choice import pinned_stack
from meshswarm.actions.builds.context import sources_of
from meshswarm.actions.builds.deploying import BUILDER_TABLES, choose_builder, fits
from meshswarm.actions.checks import effect
from meshswarm.actions.checks.after import warn_of_names
from meshswarm.actions.events import Event, Notice, Tell, warn
from meshswarm.actions.git.checkout import load_folder
from meshswarm.actions.stacks.changes import removed_by, spec_changes
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.folder_volumes import with_kept_folders
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.revisions import HISTORY
from meshswarm.actions.standby.snapshots import NoSnapshot
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.convert.shared_namespaces import with_services
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, Invalid, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.features.git.decide.polls import is_behind_another
from meshswarm.features.images.holders import Holders, find_holders
from meshswarm.formats.text_codes import ENGINE_SILENT, ENGINE_STOPPED, LEAVES_DATA
from meshswarm.formats.wording import listed
from meshswarm.ids import Index
from meshswarm.model.git import Folder, GitStack
from meshswarm.model.image import familiar
from meshswarm.model.node import Node
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import MountKind
from meshswarm.reports.git import force_command
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups import git
from meshswarm.store.lookups.images import engine_nodes, image_named
from meshswarm.store.lookups.stack_revisions import find_revision
from meshswarm.store.topics.images import NameImage
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.builds.deploying import UNCHANGED, build_and_push
lazy from meshswarm.actions.previews.deploying import for_preview, in_preview


async def deploy_folder(
    client: Client, root: Path, folder: Folder, attempt: int, identity: str, tell: Tell
) -> None:
    """Build and deploy the stack, and return once the cluster has accepted it.

    :raises Conflict: if the attempt is no longer due. See also `deploy`.
    """
    view = await client.read(*git.TABLES)
    row = git.due_stack(view, folder.stack, attempt)
    load = partial(
        load_folder, is_named=folder.is_named, identity=identity, preview_host=folder.preview_host
    )
    if (loaded := await asyncio.to_thread(load, root, folder.path, folder.stack)) is None:
        raise Unavailable("the leader's copy of the commit was deleted")
    left: Sequence[str] = ()
    if folder.preview_host:  # its data is disposable
        loaded = await in_preview(client, loaded, tell)
    else:
        present = await client.read(*effect.TABLES)
        left = effect.data_left(present, with_kept_folders(present, loaded))
    is_confirmed = row.confirmed == row.fingerprint
    warn(tell, [*(left if is_confirmed else ()), *loaded.warnings])  # lists show only the first
    if not row.baseline:
        _check_takeover(await client.read(Table.SERVICES, Table.JOBS, Table.RUNS), loaded, row)
    if left and not is_confirmed:
        raise Invalid(LEAVES_DATA, details=left)
    if is_behind_another(view, view.git_sources[row.source], row.name):
        _check_shared(await client.read(Table.SERVICES), loaded.spec)
    if row.mending and row.baseline:
        earlier = find_revision(await client.read(*HISTORY), row.name, row.baseline).spec
        loaded = evolve(loaded, spec=_with_images_of(earlier, loaded.spec))
    node = view.git_sources[row.source].spec.build_on or None
    loaded = await with_current_images(client, loaded, node, tell)
    choices = Choices(
        git_attempt=attempt,
        foresee=partial(_warn_ahead, client, row, tell),
        rollback_on_failure=True,
        accepts_database_changes=is_confirmed,
        rebuild=False,
        resolve=Resolve.CHANGED,
        # Once the stack is known to be this folder's, a commit may rename all its services.
        replace=bool(row.baseline and (loaded.spec.services or loaded.spec.jobs)),
    )
    choices = for_preview(choices) if folder.preview_host else choices

    def told(event: Event) -> None:
        if not (isinstance(event, Notice) and event.text in left):
            tell(event)

    try:
        await deploy(client, loaded, choices, wait_s=None, tell=told)
    except (NoSnapshot, WaitTimedOut) as error:  # their hints name options of `deploy`
        raise Unavailable(error.message, details=error.details) from error


async def _warn_ahead(client: Client, row: GitStack, tell: Tell, stack: StackSpec) -> None:
    """Warn of the state that the stack will lead to. Afterwards, this leader may be gone.

    The present tasks are left out, since they say nothing about those that will replace them.
    """
    before = await client.read(*(table for table in Table if table is not Table.TASKS))
    trial = apply_command(evolve(before, index=Index(before.index + 1)), PutStack(spec=stack))
    if trial.outcome.error is None:  # otherwise the deploy reports the refusal
        if not row.baseline:
            warn(tell, _changes_by_takeover(before, trial.view, row.name))
        warn_of_names(trial.view, row.name, tell=tell)


def _check_shared(view: View, stack: StackSpec) -> None:
    """Raise `Unavailable` if the stack needs a network or volume that no service has yet.

    A deploy would take it for one that a user has made on the hosts.
    """
    tasks = [service.spec.task for service in view.services.values()]
    known = {use.name for task in tasks for use in task.networks}
    known |= {mount.source or "" for task in tasks for mount in task.mounts}
    for spec in specs_of(stack):
        needed = {use.name for use in spec.task.networks if use.external}
        needed |= {mount.source or "" for mount in spec.task.mounts if mount.external}
        if missing := sorted(needed - known):
            raise Unavailable(
                f"it needs the network or volume {listed(missing)}, and waits for the stacks "
                "whose --path comes earlier"
            )


def _check_takeover(view: View, loaded: Loaded, row: GitStack) -> None:
    """Raise `Conflict` if a stack that was deployed by hand would lose a service or its data.

    That deploy may have used files, profiles and folders that the repository lacks.
    """
    if removed := removed_by(view, loaded.spec, replace=True):
        raise Conflict(
            f"stack {row.name} was deployed by hand, and the repository lacks {listed(removed)}",
            hint="commit what is missing, or remove it from the stack and run "
            f"`{force_command(row)}`",
        )
    for writable in loaded.writable:
        present = view.service_named(writable.service)
        for mount in present.spec.task.mounts if present else ():
            if (mount.kind, mount.target) == (MountKind.BIND, writable.mount.target):
                raise Conflict(
                    f"{writable.service} has its data in {mount.source} on its host, "
                    "and would start "
                    "without that data",
                    hint=f"write {mount.source}:{mount.target} under `volumes`",
                )


def _changes_by_takeover(before: View, after: View, stack: str) -> Iterator[str]:
    for new in after.services_of(stack):
        old = before.service_named(new.spec.name)
        if old and (words := spec_changes(old.spec, new.spec, {})):
            yield f"{new.spec.name} was deployed by hand, and the repository changes it: {words}"


def _with_images_of(earlier: StackSpec, stack: StackSpec) -> StackSpec:
    """Pin the digests that the commit had at first, so that mending never updates an image."""
    tasks = {spec.name: spec.task for spec in specs_of(earlier)}

    def pinned(spec: ServiceSpec) -> ServiceSpec:
        had = tasks.get(spec.name)
        if had is None or had.image != spec.task.image:
            return spec
        task = evolve(spec.task, image_digest=had.image_digest, resolved_image=had.resolved_image)
        return evolve(spec, task=task)

    return with_services(stack, pinned)


# --- the images of a commit -----------------------------------------------------------------------

LAST_LINES = 20
"""How many lines of output an error gets if the engine names no failing step."""


async def with_current_images(
    client: Client, loaded: Loaded, node: str | None, tell: Tell
) -> Loaded:
    """Return the stack with the digest of each built image. `node` builds those that are missing.

    :raises Unavailable: if no node can build now, or the node was lost. A build that fails raises
        another error, with the last lines of its output as details.
    """
    if not loaded.builds:
        return loaded
    view = await client.read(Table.IMAGES, Table.MEMBERS, *BUILDER_TABLES)
    holders, wanted = await find_holders(view, client.reach), []
    for build in loaded.builds:
        sources = await Calls("build sources", 1).run(sources_of, build, loaded.builds)
        if digest := _built_before(view, holders, loaded.spec, build, sources):
            digests = dict.fromkeys(map(familiar, build.recipe.names), digest)
            loaded = evolve(loaded, spec=pinned_stack(loaded.spec, digests))
            await _name(client, view, loaded.spec.name, digests, sources)
        else:
            wanted.append(build)
    if not wanted:
        return loaded
    builder = (
        view.find_node(node, to_act=True) if node else choose_builder(view, loaded.spec, wanted)
    )
    if builder not in engine_nodes(view) or builder.description.low_disk:
        message = f"{builder.name} cannot build: it is down, or lacks Docker or disk space"
        raise Unavailable(message, hint="meshswarm node ls")
    return await _build(client, view, loaded, wanted, builder, tell)


def _built_before(view: View, holders: Holders, spec: StackSpec, build: Build, sources: str) -> str:
    """Return the digest of the latest usable image from these sources; empty if there is none.

    The search goes by the sources, because after `git revert` the image's name still points to the
    build of the reverted commit.
    """
    if any(image_named(view, name, spec.name) is None for name in build.recipe.names):
        return ""
    pushes = (
        (name.pushed_at, image.digest)
        for image in view.images.values()
        for name in image.names
        if (name.name, name.sources) == (familiar(build.image), sources)
        and name.stack in ("", spec.name)
        and fits(view, spec, build, image.manifest.platform)
        # A slow answer must not cause a build, since a new digest would replace tasks.
        and (holders.names[image.digest] or not holders.is_complete)
    )
    return max(pushes, default=(0, ""))[1]


async def _name(
    client: Client, view: View, stack: str, digests: Mapping[str, str], sources: str
) -> None:
    """Give names back to an earlier image, so that a deploy by hand runs that image too."""
    for name, digest in digests.items():
        if image_named(view, name, stack) != view.images[digest]:
            await client.propose(NameImage(digest=digest, name=name, stack=stack, sources=sources))


async def _build(
    client: Client, view: View, loaded: Loaded, wanted: Sequence[Build], node: Node, tell: Tell
) -> Loaded:
    lines = deque[str](maxlen=LAST_LINES)

    def record(event: Event) -> None:
        if isinstance(event, Notice):
            lines.append(event.text)
        tell(event)

    def without_place(text: str) -> str:
        for folder in sorted({build.folder for build in loaded.builds}, reverse=True):
            text = text.replace(folder, ".")
        return text

    try:
        # Under a name for all stacks, other stacks would get the image of a commit that fails.
        return await build_and_push(client, view, loaded, wanted, node.id, record, may_share=False)
    except Unavailable:
        raise
    except MeshswarmError as error:
        is_lost = str(error.__cause__).startswith((ENGINE_SILENT, ENGINE_STOPPED))
        raise (Unavailable if is_lost else type(error))(
            without_place(error.message),
            where=error.where,
            hint=without_place(error.hint) if error.hint and error.hint != UNCHANGED else None,
            details=error.details or lines,
        ) from error
