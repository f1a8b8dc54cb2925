"""`meshswarm ps`: list the tasks of the cluster, or of one stack, service or node."""

import sys
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cache
from itertools import groupby
from operator import attrgetter
from typing import Annotated, Literal

import typer

from meshswarm.cli.tasks import task_list
from meshswarm.cli.terminal.complete import complete_place
from meshswarm.cli.terminal.listing import Filters, Watch, parse_filters, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, Stale, options_of
from meshswarm.cli.terminal.output import Listing
from meshswarm.client import Client
from meshswarm.control.services.slots import slots_of
from meshswarm.errors import NotFound
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.service import Service
from meshswarm.model.task import Task, TaskState
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.lookups.names import no_stack
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.services.names import full_name
lazy from meshswarm.actions.stacks.folder import find_folder
lazy from meshswarm.cli.project.choice import folder_of, note_guess, stack_of
lazy from meshswarm.cli.tasks.waiting_sidecars import lack_tasks, placeholders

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
    more: Annotated[
        list[str] | None,
        typer.Argument(metavar="[MORE]...", help="More names to list.", show_default=False),
    ] = None,
    quiet: Annotated[
        bool,
        typer.Option("--quiet", "-q", help="Print only the ids of running tasks."),
    ] = False,
    services: Annotated[
        bool,
        typer.Option("--services", help="Print only the names of running services."),
    ] = False,
    status: Annotated[
        Literal["running", "exited"] | None, typer.Option(help="List only tasks in this state.")
    ] = None,
) -> None:
    """List tasks with their nodes, states and images.

    If several objects have the name, a service comes before a stack, and a stack before a node. Use
    `stack ps` or `node ps` to list the tasks of the others.

    Example: `meshswarm ps shop`
    """
    options = options_of(ctx, output, stale=stale)
    is_project = ctx.parent is not None and ctx.parent.info_name == "compose"
    is_project |= (quiet or services) and find_folder() is not None
    status = status or ("running" if (quiet or services) and not every else None)
    stopped: list[str] = []
    say_once, targets = cache(say), (target, *(more or ()))

    def choose(view: View) -> Iterable[Task]:
        found = [_chosen(view, target, say_once, is_project=is_project) for target in targets]
        specs = (service.spec for _, some in found for service in some)
        stopped[:] = sorted({spec.name for spec in specs if is_stopped(spec)})
        tasks = {task.id: task for some, _ in found for task in some}.values()
        return tasks if status is None else _with_status(tasks, status)

    def choose_services(view: View) -> Iterable[Service]:
        found = (_chosen(view, target, say_once, is_project=is_project) for target in targets)
        return {service.id: service for _, some in found for service in some}.values()

    if quiet or services:
        tasks = choose(options.ask(lambda client: client.read(*task_list.TABLES)))
        names = {_service_of(task, is_short=is_project) if services else task.id for task in tasks}
        sys.stdout.writelines(f"{name}\n" for name in sorted(names))
        return
    every = True if status else every
    show_tasks(options, choose, every, filters, watch=watch, services=choose_services)
    if stopped and options.format in (Format.TABLE, Format.WIDE):
        say(f"stopped: {listed(stopped)}; `meshswarm start {stopped[0]}` brings a service back")


def _with_status(tasks: Collection[Task], status: str) -> list[Task]:
    """Return the running tasks, or the last task of each slot in which nothing is left to run."""
    if status == "running":
        return [task for task in tasks if task.status.state is TaskState.RUNNING]
    key = attrgetter("service_id")
    slots = (slot for _, some in groupby(sorted(tasks, key=key), key) for slot in slots_of(some))
    return [slot.tasks[-1] for slot in slots if slot.dead == slot.tasks]


def _service_of(task: Task, *, is_short: bool) -> str:
    return task.service_name.removeprefix(f"{task.stack}_" if is_short else "")


def show_tasks(
    options: Options,
    choose: Callable[[View], Iterable[Task]],
    every: bool | None,
    filters: Sequence[str] | None,
    *,
    watch: bool,
    tables: Sequence[Table] = (),
    services: Callable[[View], Iterable[Service]] = lambda _: (),
) -> None:
    """Print the chosen tasks. `every` is `--all/--live`; `choose` also gets `tables`.

    The list of current tasks also has the slots of the sidecars among `services` that get no task.
    """
    scope = task_list.scope_of(every, options.format, parse_filters(filters))

    def sidecars(view: View) -> list[Service]:
        return [service for service in services(view) if service.spec.task.main_service]

    async def make(client: Client, view: View) -> Listing:
        awaited: list[Task] = []
        # Only sidecars need the scheduler, which is slow to import and reads more tables.
        if scope is task_list.Scope.NOW and sidecars(view) and lack_tasks(view, sidecars(view)):
            view = await client.read()
            awaited += placeholders(view, sidecars(view))
        return task_list.tasks(view, choose(view), now_ms(), scope, awaited)

    show_list(options, (*task_list.TABLES, *tables), make, filters=filters, watch=watch)


def tasks_of_stack(view: View, stack: str) -> list[Task]:
    """Return the tasks of the stack, including those of removed services.

    :raises NotFound: if there is no such stack.
    """
    if stack not in view.stacks:
        raise no_stack(stack, view.stacks)
    return [task for task in view.tasks.values() if task.stack == stack]


def _chosen(
    view: View, target: str | None, tell: Callable[[str], None], *, is_project: bool
) -> tuple[Iterable[Task], Iterable[Service]]:
    """Return the tasks and the services of the stack, service or node that `ps` means.

    :raises NotFound: if there is none.
    """
    if target is None and is_project:
        stack = stack_of(view, folder_of())
        return tasks_of_stack(view, stack), view.services_of(stack)
    if target is None:
        return view.tasks.values(), view.services.values()
    service = view.service_named(target)
    node = view.node_named(target) or view.nodes.get(NodeId(target))
    if service is None and target in view.stacks:
        return tasks_of_stack(view, target), view.services_of(target)
    if service is None and node is not None:
        return view.tasks_on(node.id), ()
    name = full_name(view, target)
    try:
        service = view.find_service(name)
    except NotFound as error:
        raise NotFound(f"there is no stack, service or node {target!r}", hint=error.hint) from None
    note_guess(target, service, tell)
    return view.tasks_of(service.id), [service]
