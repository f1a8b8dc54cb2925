"""Deploy one stack of a checkout, as a client with the rights of its source."""

import asyncio
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.actions.checks import effect
from meshswarm.actions.checks.after import warn_of_names
from meshswarm.actions.events import Event, Notice, Tell, warn
from meshswarm.actions.git.builds import with_current_images
from meshswarm.actions.git.checkout import load_folder
from meshswarm.actions.stacks.changes import removed_by, spec_changes
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.folder_volumes import with_kept_folders
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.revisions import HISTORY
from meshswarm.actions.standby.snapshots import NoSnapshot
from meshswarm.client import Client
from meshswarm.compose.convert.shared_folders import with_services
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, Invalid, Unavailable, WaitTimedOut
from meshswarm.features.git.decide.polls import is_behind_another
from meshswarm.formats.text_codes import LEAVES_DATA
from meshswarm.formats.wording import listed
from meshswarm.ids import Index
from meshswarm.model.git import Folder, GitStack
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import MountKind
from meshswarm.reports.git import force_command
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups import git
from meshswarm.store.lookups.stack_revisions import find_revision
from meshswarm.store.view import Table, View


async def deploy_folder(
    client: Client, root: Path, folder: Folder, attempt: int, identity: str, tell: Tell
) -> None:
    """Build and deploy the stack, and return once the cluster has accepted it.

    :raises Conflict: if the attempt is no longer due. See also `deploy`.
    """
    view = await client.read(*git.TABLES)
    row = git.due_stack(view, folder.stack, attempt)
    load = partial(load_folder, is_named=folder.is_named, identity=identity)
    if (loaded := await asyncio.to_thread(load, root, folder.path, folder.stack)) is None:
        raise Unavailable("the leader's copy of the commit was deleted")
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
