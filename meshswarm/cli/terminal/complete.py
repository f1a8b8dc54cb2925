"""Complete names for the shell.

If the cluster cannot be asked, nothing is printed: a prompt is no place for errors.
"""

from collections.abc import Awaitable, Callable, Iterable
lazy import asyncio

import typer

from meshswarm.cli.contexts.connection import connect
from meshswarm.cli.terminal.options import Options
from meshswarm.contexts.files import everything, file_named
from meshswarm.errors import MeshswarmError
lazy from meshswarm.actions.task_selector import label
lazy from meshswarm.client import Client
lazy from meshswarm.model.file import FileKind
lazy from meshswarm.model.member import MemberRole
lazy from meshswarm.model.task import TaskState
lazy from meshswarm.store.view import Table, View

PATIENCE_S = 1.0
"""The longest time for which completion may delay the prompt."""


def complete_service(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the services whose full names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "services").service_ids)


def complete_stack(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the stacks whose names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "stacks").stacks)


def complete_git_source(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the git sources whose names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "git_sources").git_sources)


def complete_git_stack(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the stacks that follow git and whose names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "git_stacks").git_stacks)


def complete_node(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the nodes whose names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "nodes").node_ids)


def complete_client(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the clients whose names begin with `incomplete`."""
    members = _view(ctx, "members").members.values()
    clients = [
        member for member in members if member.role is MemberRole.CLIENT and not member.is_removed
    ]
    return _beginning(incomplete, (member.name for member in clients if not member.is_root))


def complete_job(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the jobs whose full names begin with `incomplete`."""
    return _beginning(incomplete, _view(ctx, "jobs").job_ids)


def complete_service_or_job(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the services, jobs and runs of jobs whose full names begin with `incomplete`."""
    view = _view(ctx, "services", "jobs")
    return _beginning(incomplete, {*view.service_ids, *view.job_ids})


def complete_task(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the services, slots and ids of running tasks that begin with `incomplete`."""
    view = _view(ctx, "services", "tasks", "nodes")
    running = [t for t in view.tasks.values() if t.status.state is TaskState.RUNNING]
    slots = {label(view, task) for task in running}
    ids = (task.id for task in running) if incomplete else ()
    return _beginning(incomplete, [*view.service_ids, *slots, *ids])


def complete_context(incomplete: str) -> list[str]:
    """Return the client contexts whose names begin with `incomplete`."""
    return _beginning(incomplete, everything())


def complete_place(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the stacks, services and nodes whose names begin with `incomplete`."""
    view = _view(ctx, "stacks", "services", "nodes")
    return _beginning(incomplete, {*view.stacks, *view.service_ids, *view.node_ids})


def complete_log(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the matching services, slots, tasks, stacks and jobs."""
    view = _view(ctx, "stacks", "jobs")
    names = _beginning(incomplete, {*view.stacks, *view.job_ids})
    return sorted({*names, *complete_task(ctx, incomplete)})


def _beginning(incomplete: str, names: Iterable[str]) -> list[str]:
    return sorted(name for name in names if name.startswith(incomplete))


def complete_file(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the configs or secrets whose names begin with `incomplete`, by the command's group."""
    kind = ctx.parent.info_name if ctx.parent is not None else None

    async def names(client: Client) -> list[str]:
        return [row.name for row in await client.files(FileKind(kind))]

    return _beginning(incomplete, _asked(ctx, names) or ())


def _view(ctx: typer.Context, *tables: str) -> View:
    """Return these tables, or empty ones if the cluster does not answer at once."""
    return _asked(ctx, lambda client: client.read(*map(Table, tables))) or View()


def _asked[T](ctx: typer.Context, work: Callable[[Client], Awaitable[T]]) -> T | None:
    """Return the result of `work`, or None if the cluster does not answer at once."""
    options = ctx.find_object(Options)
    context: str | None = ctx.find_root().params.get("context")
    reach = connect if options is None else options.connect

    async def asked() -> T:
        file = file_named(context) if context else None
        async with asyncio.timeout(PATIENCE_S), reach(file) as client:
            return await work(client)

    try:
        return asyncio.run(asked())
    except MeshswarmError, TimeoutError, OSError, ExceptionGroup:
        return None
