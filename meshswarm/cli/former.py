"""The functions of earlier releases that print, for the programs that import them (see
`moved.txt`).

Each calls an action, and prints its events. The command line does not use this module.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from meshswarm.actions import entry
from meshswarm.actions.builds import choice
from meshswarm.actions.builds import deploying as builds
from meshswarm.actions.checks import after, routes
from meshswarm.actions.events import Event, Proposing
from meshswarm.actions.images import push
from meshswarm.actions.nodes import availability as nodes
from meshswarm.actions.registries import deploying as registries
from meshswarm.actions.services import change, verbs
from meshswarm.actions.stacks import contents, deployed_files, project, waiting_tasks
from meshswarm.actions.stacks import contents as kept_files
from meshswarm.actions.stacks import deploy as deploying
from meshswarm.actions.stacks import dry_run as planning
from meshswarm.actions.stacks.dry_run import Planned, dry_run
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.stack_plan import StackPlan
from meshswarm.actions.waiting import crash_output
from meshswarm.actions.waiting.slots import Goal
from meshswarm.cli.services.update.spec_edits import joined
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.progress import act, printing
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.contexts.files import current, existing
from meshswarm.forecast.forecast import Forecast
from meshswarm.model.node import Availability
from meshswarm.model.resolve import Resolve
from meshswarm.settings import ClientContext, load_client_context
from meshswarm.store.view import Table

build_and_push = partial(builds.build_and_push, tell=say_notice)
check_routes = partial(routes.check_routes, tell=say_notice)
confirm_routes = partial(routes.confirm_routes, tell=say_notice)
crash_error = partial(crash_output.crash_error, tell=say_notice)
foretell_builds = partial(choice.foretell_builds, tell=say_notice)
last_lines = partial(crash_output.last_lines, tell=say_notice)
load = partial(project.load, tell=say_notice)
load_stack = partial(project.load_stack, tell=say_notice)
problems_after = partial(routes.problems_after, tell=say_notice)
push_from_node = partial(push.push_from_node, tell=say_notice)
push_image = partial(push.push_image, tell=say_notice)
put_files = partial(contents.put_files, tell=say_notice)
resolved_service = partial(registries.resolved_service, tell=say_notice)
resolved_stack = partial(registries.resolved_stack, tell=say_notice)
take_logins = partial(registries.take_logins, tell=say_notice)
tell_of_digests = partial(registries.tell_of_digests, tell=say_notice)
try_again = partial(waiting_tasks.try_again, tell=say_notice)
wanted_builds = partial(choice.wanted_builds, tell=say_notice)
warn_of_kept_files = partial(kept_files.warn_of_kept_files, tell=say_notice)
warn_of_names = partial(after.warn_of_names, tell=say_notice)
warn_of_ports = partial(after.warn_of_ports, tell=say_notice)
warn_of_running = partial(after.warn_of_running, tell=say_notice)
warn_of_volumes = partial(after.warn_of_volumes, tell=say_notice)


def carry_out(
    options: Options,
    *commands: change.Make,
    detach: bool,
    timeout_s: float,
    goal: Goal = change.ANY,
    amend: change.Amend | None = None,
) -> None:
    """Run `actions.services.change.change`."""
    wait_s = None if detach else timeout_s
    act(
        options,
        lambda client, tell: change.change(
            client, *commands, goal=goal, amend=amend, wait_s=wait_s, tell=tell
        ),
    )


def set_availability(
    options: Options,
    names: Sequence[str],
    availability: Availability,
    *,
    drain_s: float,
    detach: bool,
    timeout_s: float,
) -> None:
    """Run `actions.nodes.availability.set_availability`."""
    action = partial(nodes.set_availability, names=names, availability=availability)
    wait_s = None if detach else timeout_s
    act(options, partial(action, drain_s=drain_s, wait_s=wait_s), "meshswarm node ls")


def put(
    name: str, edits: Sequence[verbs.Edit], note: Callable[[str], None] | None = None
) -> change.Make:
    """Return the maker of the command for these edits. `note` gets the notes as lines."""
    return partial(verbs.edited, name, joined(edits), lambda one: note(str(one)) if note else None)


def forced(name: str, edits: Sequence[verbs.Edit]) -> change.Make:
    """Return the maker of the command that replaces the tasks unless the edits do."""
    return partial(verbs.forced, name, joined(edits))


async def with_images(
    client: Client,
    loaded: Loaded,
    rebuild: bool | None = None,
    node: str | None = None,
    *,
    replace: bool = False,
) -> Loaded:
    """Return the stack after building its images."""
    choices = Choices(rebuild=rebuild, build_on=node, replace=replace)
    return await deploying.with_images(client, loaded, choices, say_notice)


async def put_stack(
    client: Client,
    options: Options,
    loaded: Loaded,
    detach: bool,
    timeout_s: float,
    replace: bool = False,
    sent: list[str] | None = None,
    on_accepted: Callable[[Client], Awaitable[None]] | None = None,
    resolve: Resolve = Resolve.ALWAYS,
) -> None:
    """Deploy a stack whose images exist. Its name is added to `sent` before it is proposed."""

    def tell(event: Event) -> None:
        if sent is not None and isinstance(event, Proposing):
            sent.append(loaded.spec.name)
        print_event(event)

    with printing(options) as print_event:
        choices = Choices(replace=replace, resolve=resolve)
        stack = await deploying.submit(client, loaded, choices, tell, timeout_s)
        if on_accepted is not None:
            await on_accepted(client)
        await deploying.follow(client, stack, None if detach else timeout_s, tell)


async def planned(client: Client, loaded: Loaded, resolve: Resolve = Resolve.ALWAYS) -> Planned:
    """Return the result of a dry run."""
    return await dry_run(client, loaded, Choices(replace=True, resolve=resolve), tell=say_notice)


async def plan_and_forecast(
    client: Client, loaded: Loaded, *, replace: bool, resolve: Resolve = Resolve.ALWAYS
) -> tuple[StackPlan, Forecast | None, Planned]:
    """Return the parts of a plan."""
    choices = Choices(replace=replace, resolve=resolve)
    found = await planning.plan(client, loaded, choices, tell=say_notice)
    return found.changes, found.forecast, found.dry_run


async def planned_stack(
    client: Client, loaded: Loaded, *, replace: bool, resolve: Resolve = Resolve.ALWAYS
) -> StackPlan:
    """Return what a deploy would change."""
    return (await plan_and_forecast(client, loaded, replace=replace, resolve=resolve))[0]


def context_used(options: Options) -> ClientContext:
    """Return the client context that a command uses, if it is a TOML file."""
    named = options.context
    return load_client_context(current().file if named is None else existing(named))


async def note_project(client: Client, name: str, project: Project) -> None:
    """Note that this stack was deployed from the project's file."""
    deployed_files.note_project(await client.read(Table.STACKS), name, project)


async def put_entry(
    client: Client, options: Options, changes: Mapping[str, Any], detach: bool, timeout_s: float
) -> None:
    """Run `actions.entry.put_entry`."""
    with printing(options) as tell:
        await entry.put_entry(client, changes, None if detach else timeout_s, tell)


async def put_address(client: Client, options: Options, changes: Mapping[str, Any]) -> None:
    """Run `actions.entry.put_address`."""
    with printing(options) as tell:
        await entry.put_address(client, changes, tell)
