"""`meshswarm ps`: list the tasks of the cluster, or of one stack, service or node."""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated

import typer

from meshswarm.actions.services.names import full_name
from meshswarm.cli.project.choice import folder_of, stack_of
from meshswarm.cli.tasks import task_list
from meshswarm.cli.terminal.complete import complete_place
from meshswarm.cli.terminal.listing import Filters, Watch, parse_filters, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, Stale, options_of
from meshswarm.cli.terminal.output import Listing
from meshswarm.client import Client
from meshswarm.errors import NotFound
from meshswarm.formats.wording import listed
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.lookups.names import no_stack
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import View

Every = Annotated[
    bool | None,
    typer.Option(
        "--all/--live",
        "-a",
        help="List ended tasks too, or only live tasks.",
        show_default="the current task of each slot; all with -o json, yaml or name",
    ),
]
"""The option that chooses live, current or all tasks."""


def ps(
    ctx: typer.Context,
    target: Annotated[
        str | None,
        typer.Argument(
            help="The name of a stack, service or node.",
            metavar="[STACK|SERVICE|NODE]",
            autocompletion=complete_place,
            show_default="all tasks",
        ),
    ] = None,
    every: Every = None,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List tasks with their nodes, states and images.

    If several objects have the name, a service comes before a stack, and a stack before a node. Use
    `stack ps` or `node ps` to list the tasks of the others.

    Example: `meshswarm ps shop`
    """
    options = options_of(ctx, output, stale=stale)
    is_project = ctx.parent is not None and ctx.parent.info_name == "compose"
    stopped: list[str] = []

    def choose(view: View) -> Iterable[Task]:
        tasks, services = _chosen(view, target, is_project=is_project)
        stopped[:] = sorted(one.spec.name for one in services if is_stopped(one.spec))
        return tasks

    show_tasks(options, choose, every, filters, watch=watch)
    if stopped and options.format in (Format.TABLE, Format.WIDE):
        say(f"stopped: {listed(stopped)}; `meshswarm start {stopped[0]}` brings a service back")


def show_tasks(
    options: Options,
    choose: Callable[[View], Iterable[Task]],
    every: bool | None,
    filters: Sequence[str] | None,
    *,
    watch: bool,
) -> None:
    """Print the chosen tasks; `every` is the value of `--all/--live`."""
    scope = task_list.scope_of(every, options.format, parse_filters(filters))

    async def make(_: Client, view: View) -> Listing:
        return task_list.tasks(view, choose(view), now_ms(), scope)

    show_list(options, task_list.TABLES, make, filters=filters, watch=watch)


def tasks_of_stack(view: View, stack: str) -> list[Task]:
    """Return the tasks of the stack, including those of removed services.

    :raises NotFound: if there is no such stack.
    """
    if stack not in view.stacks:
        raise no_stack(stack, view.stacks)
    return [task for task in view.tasks.values() if task.stack == stack]


def _chosen(
    view: View, target: str | None, *, is_project: bool
) -> tuple[Iterable[Task], Iterable[Service]]:
    """Return the tasks and the services of the stack, service or node that `ps` means.

    :raises NotFound: if there is none.
    """
    if target is None and is_project:
        stack = stack_of(view, folder_of())
        return tasks_of_stack(view, stack), view.services_of(stack)
    if target is None:
        return view.tasks.values(), view.services.values()
    service, node = view.service_named(target), view.node_named(target)
    if service is None and target in view.stacks:
        return tasks_of_stack(view, target), view.services_of(target)
    if service is None and node is not None:
        return view.tasks_on(node.id), ()
    name = full_name(view, target)
    try:
        service = view.find_service(name)
    except NotFound as error:
        raise NotFound(f"there is no stack, service or node {target!r}", hint=error.hint) from None
    return view.tasks_of(service.id), [service]
