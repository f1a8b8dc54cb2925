"""`meshswarm exec`: run a command beside a task, as if it ran in this terminal."""

import asyncio
import sys
from contextlib import ExitStack
from typing import Annotated

import typer

from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.tasks.node_answer import pipe_to
from meshswarm.cli.tasks.task_selector import label, running_task
from meshswarm.cli.terminal import local_terminal as terminal
from meshswarm.cli.terminal.complete import complete_task
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, options_of
from meshswarm.client import Client
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.store.view import Table


def exec_(
    ctx: typer.Context,
    target: Annotated[
        str,
        typer.Argument(
            metavar="TASK|SERVICE[.SLOT]",
            help="The id of a task, SERVICE.SLOT, or SERVICE for its first healthy task.",
            autocompletion=complete_task,
        ),
    ],
    command: Annotated[
        list[str],
        typer.Argument(metavar="-- COMMAND...", help="The command to run. Write `--` before it."),
    ],
    interactive: Annotated[
        bool, typer.Option("--interactive", "-i", help="Pass standard input to the command.")
    ] = False,
    terminal: Annotated[
        bool, typer.Option("--tty", "-t", help="Give the command a terminal of the size of yours.")
    ] = False,
) -> None:
    """Run a command in a task's container, or beside its process.

    Beside a plain process, the command has the task's user, directory and environment. The exit
    code is that of the command, or 126 or 127 if the command could not be run. Ctrl-C ends the
    command; with `-t` Ctrl-C is passed on to the command. When the connection ends, the command is
    killed.

    Example: `meshswarm exec shop_web.2 -it -- sh`
    """

    options = options_of(ctx)
    if terminal and interactive and not sys.stdin.isatty():
        raise typer.BadParameter("standard input is not a terminal", param_hint="--tty")
    code = ask(
        options,
        lambda client: _run(client, options, target, tuple(command), interactive, terminal),
    )
    raise typer.Exit(code)


async def _run(
    client: Client,
    options: Options,
    target: str,
    argv: tuple[str, ...],
    has_input: bool,
    has_terminal: bool,
) -> int:
    view = await client.read(Table.SERVICES, Table.TASKS, Table.NODES)
    task = running_task(view, target)
    if view.service_named(target) is not None and len(view.tasks_of(task.service_id)) > 1:
        say(f"in {label(view, task)}, task {task.id}")
    request = PipeRequest(
        kind=PipeKind.RUN,
        argv=argv,
        has_input=has_input,
        window=terminal.window_size() if has_terminal else None,
    )
    async with pipe_to(client, view, task, request) as pipe:
        with ExitStack() as stack:
            if has_terminal and has_input:
                stack.enter_context(terminal.raw())
            return await _talk(pipe, has_input=has_input, has_terminal=has_terminal)


async def _talk(pipe: RemotePipe, *, has_input: bool, has_terminal: bool) -> int:
    """Send input and print output until the command ends, and return its exit code."""

    async def send() -> None:
        async for data in terminal.typed():
            await pipe.write(data)
        await pipe.end_input()

    async def follow_size(changed: asyncio.Event) -> None:
        while True:
            await changed.wait()
            changed.clear()
            await pipe.resize(terminal.window_size())

    with ExitStack() as stack:
        async with asyncio.TaskGroup() as group:
            besides = []
            if has_input:
                besides.append(group.create_task(send(), name="exec input"))
            if has_terminal:
                changed = asyncio.Event()
                stack.enter_context(terminal.on_resize(changed.set))
                besides.append(group.create_task(follow_size(changed), name="exec size"))
            while (output := await pipe.read()) is not None:
                terminal.write(output.stream, output.data)
            for task in besides:
                task.cancel()
    assert pipe.exit_code is not None, "a pipe ends with an exit code"
    return pipe.exit_code
