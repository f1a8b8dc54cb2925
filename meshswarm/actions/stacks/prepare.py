"""Turn a loaded Compose file into the checked stack that a deploy proposes.

A deploy, a dry run, a plan and a simulation all come through `checked_stack`.
"""

from collections.abc import Awaitable, Callable, Collection

from attrs import evolve, frozen

from meshswarm.actions.checks import before
from meshswarm.actions.checks.before import rights_first
from meshswarm.actions.checks.colocation import names_in
from meshswarm.actions.checks.databases import ANYWAY, check_databases
from meshswarm.actions.checks.git import check_by_hand
from meshswarm.actions.checks.routes import check_certificates
from meshswarm.actions.checks.volume_groups import check_standby
from meshswarm.actions.events import Tell, ignore, note, warn
from meshswarm.actions.files import with_templates
from meshswarm.actions.folders.comparing import Comparison, FolderEdits, compare_folders
from meshswarm.actions.host_paths import locate, stopped_project, with_bindings
from meshswarm.actions.images.engine_check import check_engines
from meshswarm.actions.registries.deploying import resolved_stack
from meshswarm.actions.stacks.changes import check_plan_base, removed_by, with_kept_replicas
from meshswarm.actions.stacks.folder_sending import check_folders
from meshswarm.actions.stacks.kept_variables import with_kept_variables
from meshswarm.actions.stacks.selection import narrowed, part_of
from meshswarm.actions.standby.protection import protected
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.errors import Conflict
from meshswarm.features.compose_projects.decide import with_kept_host_names
from meshswarm.model.file import FileKind
from meshswarm.model.image import familiar
from meshswarm.model.preview import PREVIEW
from meshswarm.model.resolve import Resolve
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import OnConflict
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import Command, PutStack
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.lookups.volumes import second_writers
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import Table, View


async def _do_nothing(_: StackSpec) -> None:
    pass


@frozen(kw_only=True)
class Choices:
    """The user's options for a deploy, besides the content of the file."""

    project: Project | None = None
    """The files on this host. They are noted, so that no other project replaces the stack."""
    replace: bool = False
    """Whether the stack may take the place of another project with the same name."""
    plan_base: str | None = None
    """The `plan_base` of the plan that the user has agreed to; None without a plan."""
    resolve: Resolve = Resolve.STATELESS
    rebuild: bool | None = None
    """Whether all images are built, or none; None for those that the cluster lacks."""
    build_on: str | None = None
    """The node that builds; None for this host."""
    with_logins: bool = False
    """Whether this host's logins for the stack's registries are stored in the cluster."""
    message: str = ""
    """The message of the stack's new revision."""
    rollback_on_failure: bool | None = None
    """Whether a failure returns the stack to its last good revision; None as the file says."""
    builds_on: int | None = None
    """The revision that the stack must still have; None for the one at the start of the deploy."""
    with_snapshots: bool = True
    """Whether the stack's volumes with a standby get a snapshot before its tasks change."""
    accepts_database_changes: bool = False
    """Whether a change that a database would ignore or refuse causes only a warning."""
    on_conflict: OnConflict = OnConflict.REFUSE
    """The fate of an edited file of a writable folder that the app has changed too."""
    rehearses: bool | None = None
    """Whether the release first runs on a copy of the data; None as the file says."""
    only: Collection[str] = ()
    """The full names of the only services and jobs that `deploy` changes; empty for all."""
    keeps_orphans: bool = False
    """Whether `deploy` keeps the services and jobs that the file lacks, as Compose does."""
    starts_ended: bool = False
    """Whether services that have completed run again, unless others wait for their completion."""
    recreated: Collection[str] = ()
    """The full names of the services whose tasks are replaced even if nothing changes."""
    moves_in: bool = False
    """Whether `moving_in` stops the project's containers of Compose, and binds their data."""
    git_attempt: int = 0
    """If a git source deploys, the attempt that must still be due when the stack changes."""
    foresee: Callable[[StackSpec], Awaitable[None]] = _do_nothing
    """Gets the prepared stack just before it is proposed, when its configs and secrets exist."""

    def rehearsal_of(self, loaded: Loaded) -> bool | None:
        """Return whether the options or else the file ask for a rehearsal; None if neither says."""
        return loaded.rehearses if self.rehearses is None else self.rehearses


USUAL = Choices()


async def state_for(client: Client, loaded: Loaded) -> View:
    """Return the tables that `checked_stack` needs. Tasks are read only if a check needs them."""
    view = await client.read(*(tables := (*before.TABLES, Table.STACK_REVISIONS, Table.RESTORES)))
    if before.needs_tasks(view, with_kept_replicas(view, loaded)):
        return await client.read(*tables, *before.TASK_TABLES)
    return view


def checked_stack(view: View, loaded: Loaded, choices: Choices, tell: Tell) -> StackSpec:
    """Return the stack, fitted to the cluster, without asking any node or registry. Pure.

    :raises Invalid: if the entry would refuse a route.
    :raises Conflict: if a volume or network cannot be as the file says, if the stack is
        another project, or if it has changed since the user's plan.
    """
    check_plan_base(view, loaded.spec.name, choices.plan_base)
    _refuse_over_preview(view, loaded.spec)
    stack = with_kept_replicas(view, protected(view, loaded, tell))
    stack = with_kept_host_names(view, with_kept_variables(view, stack, tell))
    before.check_stack(view, stack, tell)
    removed_by(view, stack, replace=choices.replace, left_out=loaded.left_out)
    return stack


def _refuse_over_preview(view: View, stack: StackSpec) -> None:
    """Refuse an ordinary deploy into a preview, before it stores the project's real secrets."""
    is_preview = preview_named(view, stack.name) is not None
    if is_preview and any(PREVIEW not in spec.labels for spec in specs_of(stack)):
        raise Conflict(
            f"stack {stack.name} is a preview",
            hint=f"with its key, run: meshswarm up -d --as-preview {stack.name}",
        )


async def prepare(
    client: Client, view: View, loaded: Loaded, choices: Choices, tell: Tell
) -> tuple[StackSpec, tuple[Command, ...]]:
    """Return the checked stack with the digests of its images, and the commands that must come
    before it. The cluster does not change."""
    async with rights_first(client, PutStack(spec=loaded.spec)):
        stack = checked_stack(view, loaded, choices, tell)
    secrets = {
        content.name: content.data for content in loaded.files if content.kind is FileKind.SECRET
    }
    check_certificates(view, stack, secrets, now_ms(), tell)
    if not choices.git_attempt:
        check_by_hand(view, [PutStack(spec=stack)], tell)
    names = {spec.name for spec in stack.services}
    warn(tell, [text for name, text in second_writers(view) if name in names])
    inherited: list[BindPaths] = []
    if not choices.moves_in and (old := await stopped_project(client, view, stack, tell)):
        inherited = [bind for bind in old.bindings() if bind.has_unnamed]
        stack = old.with_host_names(stack) if not old.is_running else stack
    view = with_bindings(view, inherited)
    await check_folders(view, loaded, stack, tell, writers_stop=choices.moves_in)
    located = await locate(
        client, view, specs_of(stack), names_in(view, stack.name), tell, moves_in=choices.moves_in
    )
    if located.commands:  # the node with the data must be able to keep a standby
        bound = with_bindings(view, located.commands)
        check_standby(bound, specs_of(stack), names_in(view, stack.name), ignore)
    own = {(file.kind, file.name) for file in loaded.files}
    specs = {spec.name: await with_templates(client, spec, own) for spec in located.specs}
    stack = evolve(
        stack,
        services=tuple(specs[spec.name] for spec in stack.services),
        jobs=tuple(evolve(job, service=specs[job.service.name]) for job in stack.jobs),
    )
    built = {familiar(build.image) for build in loaded.builds if choices.rebuild is not False}
    stack = await resolved_stack(client, stack, choices.resolve, tell, built)
    await check_engines(
        client, stack, loaded, choices.rebuild, tell, asks_own=choices.project is not None
    )
    return stack, (*inherited, *located.commands)


async def folder_edits(
    client: Client, view: View, loaded: Loaded, stack: StackSpec, choices: Choices, tell: Tell
) -> list[FolderEdits]:
    """Call `compare_folders` for the services that a deploy changes."""
    comparison = Comparison(
        client=client,
        view=view,
        loaded=loaded,
        tell=tell,
        choice=choices.on_conflict,
        is_commit=bool(choices.git_attempt),
        moves_in=choices.moves_in,
    )
    return await compare_folders(comparison, part_of(stack, choices.only))


async def check_data(
    client: Client,
    loaded: Loaded,
    part: StackSpec,
    choices: Choices,
    tell: Tell,
    *,
    pull_s: float = 0,
) -> None:
    """Call `check_databases` for the services that a deploy changes, with the project's files."""
    await check_databases(
        client,
        part.services,
        tell,
        contents={(content.kind, content.name): content.data for content in loaded.files},
        is_accepted=choices.accepts_database_changes,
        pull_s=pull_s,
        hint=None if choices.git_attempt else ANYWAY,
    )


async def in_part(
    client: Client, loaded: Loaded, choices: Choices, tell: Tell
) -> tuple[Loaded, Choices]:
    """Return the project and the choices of a deploy, without the services that it leaves alone.

    A service whose profile is not chosen is no orphan, as in Compose. Only a git source removes
    it, since its repository also chooses the profiles.
    """
    spared = frozenset() if choices.replace or choices.git_attempt else loaded.left_out
    if not (choices.only or choices.keeps_orphans or spared):
        return loaded, choices
    view = await client.read(Table.STACKS, Table.SERVICES, Table.JOBS, Table.RUNS)
    absent = removed_by(view, loaded.spec, replace=choices.replace, left_out=loaded.left_out)
    orphans = [name for name in absent if name not in spared]
    removed = [] if choices.keeps_orphans else orphans
    if absent != removed and not choices.only:
        if orphans != removed:
            tell(note(f"without --remove-orphans, these stay as they are: {', '.join(orphans)}"))
        if unchosen := [name for name in absent if name in spared]:
            tell(note(f"without their --profile, these stay as they are: {', '.join(unchosen)}"))
        choices = evolve(choices, only={*(spec.name for spec in specs_of(loaded.spec)), *removed})
    return narrowed(view, loaded, choices.only) if choices.only else loaded, choices
