"""Find out what a deploy would change, and where tasks would run, on a copy of the state."""

from collections.abc import Iterator, Mapping

from attrs import Factory, evolve, frozen

from meshswarm.actions.builds.choice import foretell_builds
from meshswarm.actions.checks.after import warn_of_displaced, warn_of_full_standbys, warn_of_names
from meshswarm.actions.checks.before import check_rights
from meshswarm.actions.events import Effects, Recorder, Tell, ignore, note
from meshswarm.actions.host_paths import with_bindings
from meshswarm.actions.stacks.changes import project_paths, renews_certificate, spec_changes
from meshswarm.actions.stacks.contents import sealed_again, trial_commands
from meshswarm.actions.stacks.deployed_files import check_project
from meshswarm.actions.stacks.folder_sending import with_contents
from meshswarm.actions.stacks.folder_volumes import present_specs
from meshswarm.actions.stacks.moving_in import find_old
from meshswarm.actions.stacks.prefetch import changed_specs, refuse_missing_images
from meshswarm.actions.stacks.prepare import USUAL, Choices, check_data, in_part, prepare
from meshswarm.actions.stacks.same_images import with_kept_digests
from meshswarm.actions.stacks.selection import part_of, with_rest
from meshswarm.actions.stacks.stack_plan import SOURCES, StackPlan, plan_of
from meshswarm.actions.stacks.verdicts import verdicts_of
from meshswarm.actions.standby.examination import has_moved_tag
from meshswarm.actions.standby.protection import protected, with_declared
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError
from meshswarm.forecast.forecast import Forecast, Question, forecast_with_view
from meshswarm.formats.wording import count, listed
from meshswarm.ids import Index
from meshswarm.model.access import AccessRole
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.image import familiar
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import specs_of
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.verdict import Verdict
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import Command, PutSecretsKey, PutStack
from meshswarm.store.lookups.streams import streamed
from meshswarm.store.view import View


@frozen(kw_only=True)
class Planned:
    """The changes that a deploy would make."""

    changes: Mapping[str, str] = Factory(dict)
    """The changes in words, by the name of each service and job that would change."""
    unchanged: int = 0
    refused: MeshswarmError | None = None
    """The error with which the deploy or the cluster would refuse the stack."""
    commands: tuple[Command, ...] = ()
    """The commands that the deploy would propose."""
    effects: Effects = ()
    """The cluster's answer for each name: `created`, `unchanged` and the like."""
    specs: tuple[ServiceSpec, ...] = ()
    """The services of the stack as the deploy would leave them."""
    rebuilt: frozenset[str] = frozenset()
    """The services and jobs whose image would be built from changed sources."""
    before: View = View()
    after: View = View()

    def lines(self) -> Iterator[str]:
        """Yield a line for each change, and one with the number of unchanged services."""
        yield from (f"{name}: {change}" for name, change in self.changes.items())
        if not self.changes:
            yield f"nothing would change: {count(self.unchanged, 'service')} as the file says"
        elif self.unchanged:
            yield f"{self.unchanged} {'other' if self.unchanged == 1 else 'others'} unchanged"


async def dry_run(
    client: Client, loaded: Loaded, choices: Choices = USUAL, *, tell: Tell = ignore
) -> Planned:
    """Return what a deploy would change in the cluster's present state, or why it would be refused.

    Report the warnings of the deploy, and which images it would build.
    """
    view = after = await client.read()
    _refuse_hidden_values(client, view, loaded)
    try:
        if choices.project is not None and not choices.replace:
            await check_project(client, loaded.spec, choices.project)
        if choices.project is not None and (
            old := await find_old(client, loaded, choices, ignore, may_pull=False)
        ):
            tell(note(f"{old}{'; `up` asks first' if old.needs_consent else ''}"))
            view = after = with_bindings(view, old.bindings())
            choices = evolve(choices, moves_in=True)
        images = await foretell_builds(client, loaded, choices.rebuild, tell, choices.only)
        loaded = await with_declared(client, loaded, choices.resolve, choices.only, tell)
        loaded = protected(view, loaded, tell)
        loaded, choices = await in_part(client, loaded, choices, tell)
        stack, bindings = await prepare(client, view, loaded, choices, tell)
        part = part_of(stack, choices.only)
        part = await with_contents(client, view, loaded, part, tell, sends=False)
        part = await with_kept_digests(client, view, part, None, ignore)
        await check_data(client, loaded, part, choices, tell)
        stack = with_rest(view, part, choices.only)
        files = [*trial_commands(view, loaded), *await sealed_again(client, view, loaded)]
    except (Conflict, Invalid) as error:
        return Planned(refused=error)
    for service in stack.services:
        if (streamed([service]) or database_of(service.task) == POSTGRES) and has_moved_tag(
            view, service, view.images
        ):
            tell(note(f"{service.name} keeps its image if the new one has another glibc"))
    commands = (*files, *bindings, PutStack(spec=stack))
    own = (
        command for command in commands if not isinstance(command, PutSecretsKey)
    )  # a manager adds that
    await check_rights(client, *own, is_plan=True)
    effects: Effects = ()
    for command in commands:
        applied = apply_command(evolve(after, index=Index(after.index + 1)), command)
        if applied.outcome.error is not None:
            return Planned(refused=applied.outcome.error)
        after, effects = applied.view, applied.outcome.effects
    built = {familiar(name) for build in loaded.builds for name in build.recipe.names}
    pulled = [x for x in changed_specs(view, stack) if familiar(x.task.image or "") not in built]
    await refuse_missing_images(client, view, [] if choices.resolve is Resolve.NEVER else pulled)
    rebuilt = {spec.name for spec in specs_of(stack) if familiar(spec.task.image or "") in images}
    rebuilt -= {name for name, effect in effects if effect == "created"}
    updated = rebuilt | {x.name for x in stack.services if renews_certificate(view, after, x.name)}
    effects = tuple((name, "updated" if name in updated else effect) for name, effect in effects)
    changed = [(name, effect) for name, effect in effects if effect != "unchanged"]
    return Planned(
        changes={
            name: _change(view, after, name, name in rebuilt) or effect for name, effect in changed
        },
        rebuilt=frozenset(rebuilt),
        unchanged=len(effects) - len(changed),
        commands=commands,
        effects=effects,
        specs=stack.services,
        before=view,
        after=after,
    )


def _refuse_hidden_values(client: Client, view: View, loaded: Loaded) -> None:
    """Raise `Denied` if the plan depends on values that the client's role cannot read."""
    member, stack = view.members.get(client.member_id, client.stand_in), loaded.spec.name
    if member is None or member.access.role is not AccessRole.VIEW:
        return
    present = present_specs(view, stack)
    hidden = {
        "variables": any(spec.task.environment for spec in present),
        "secrets": loaded.spec.secrets,
        "mounted files": loaded.taken,
    }
    if present and (kinds := [kind for kind, found in hidden.items() if found]):
        raise Denied(
            f"the role `view` cannot compare the {listed(kinds)} of stack {stack} with the file",
            hint=f"plan with a key that may deploy it: `meshswarm client add NAME --stack {stack}`",
        )


def _change(before: View, after: View, name: str, is_rebuilt: bool) -> str:
    """Return the changes in the service's spec, or "" if the service is new, removed or a job."""
    old, new = before.service_named(name), after.service_named(name)
    text = spec_changes(old.spec, new.spec, project_paths(before, after)) if old and new else ""
    return ", ".join(filter(None, (str(SOURCES) if is_rebuilt else "", text)))


@frozen(kw_only=True)
class Plan:
    """The effects of a deploy on the cluster's present state."""

    changes: StackPlan
    forecast: Forecast | None
    """None if nothing would change."""
    dry_run: Planned
    warnings: tuple[str, ...]
    verdict: Verdict | None = None
    """Whether the stack would survive the loss of a server after the deploy."""


async def plan(
    client: Client, loaded: Loaded, choices: Choices = USUAL, *, tell: Tell = ignore
) -> Plan:
    """Return the plan for this stack. Raises the error with which a deploy would be refused.

    The forecast takes processor time in the caller's thread, in a large cluster for seconds.
    """
    record = Recorder(tell)
    found = await dry_run(client, loaded, choices, tell=record)
    if found.refused is not None:
        raise found.refused
    by_name, foreseen, end = {}, None, found.before
    if found.changes:
        question = Question(commands=found.commands)
        foreseen, end = forecast_with_view(found.before, question, now_ms())
        by_name = {forecast.name: forecast for forecast in foreseen.services}
    warn_of_displaced(found.before, end, tell=record)
    warn_of_full_standbys(found.before, end, tell=record)
    warn_of_names(end, loaded.spec.name, tell=record)
    changes = plan_of(
        loaded.spec.name, found.before, found.after, found.effects, by_name, found.rebuilt
    )
    commands = found.commands if found.changes else ()
    verdicts = await verdicts_of(client, found.before, [loaded.spec.name], commands=commands)
    return Plan(
        changes=changes,
        forecast=foreseen,
        dry_run=found,
        warnings=record.result.warnings,
        verdict=next(iter(verdicts), None),
    )
