"""`meshswarm exec` and `run`: run a command beside a task, as if it ran in this terminal."""

import asyncio
import os
import re
import shlex
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperOption

from meshswarm.actions.events import warn
from meshswarm.actions.services import names
from meshswarm.actions.task_selector import label, running_task
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.tasks.node_answer import pipe_to
from meshswarm.cli.terminal import local_terminal as terminal
from meshswarm.cli.terminal.complete import complete_task
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import options_of
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.mesh.peers import Lane
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Task
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.services import one_off
lazy from meshswarm.actions.stacks.folder import find_folder
lazy from meshswarm.actions.stacks.prepare import Choices
lazy from meshswarm.actions.stacks.project import find_project, load_with
lazy from meshswarm.actions.stacks.selection import selected
lazy from meshswarm.compose.convert.files import Content
lazy from meshswarm.compose.load import Loaded
lazy from meshswarm.compose.project import Project

TABLES = (*names.TABLES, Table.TASKS, Table.NODES)

Target = Annotated[
    str,
    typer.Argument(
        metavar="TASK|SERVICE[.SLOT]",
        help="The id of a task, SERVICE.SLOT, or SERVICE for its first healthy task.",
        autocompletion=complete_task,
    ),
]
Interactive = Annotated[
    bool, typer.Option("--interactive", "-i", help="Pass standard input to the command.")
]
Tty = Annotated[
    bool, typer.Option("--tty", "-t", help="Give the command a terminal of the size of yours.")
]
NoTty = Annotated[
    bool,
    typer.Option(
        "--no-tty", "--no-TTY", "-T", help="Pass standard input, and give the command no terminal."
    ),
]
User = Annotated[
    str, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="Run the command as this user.")
]
Variables = Annotated[
    list[str] | None,
    typer.Option(
        "--env",
        "-e",
        metavar="NAME[=VALUE]",
        help="Set a variable. NAME alone passes your own value. Repeat the option for more.",
    ),
]
Workdir = Annotated[
    str, typer.Option("--workdir", "-w", metavar="DIR", help="Run the command in this directory.")
]

UNMARKED = "meshswarm.unmarked"
"""The key in `ctx.meta` that is set if no `--` stood before the command."""

ARGUMENTS = "meshswarm.arguments"
"""The key in `ctx.meta` for the arguments that stand before the command and before `--`."""

_LONG = {"--interactive": "-i", "--tty": "-t", "--help": "-h"}


class CommandAtEnd(TyperCommand):
    """A command whose options end at the program to run, as if `--` stood before that."""

    def is_own_argument(self, word: str, own: Sequence[str], before: Sequence[str]) -> bool:
        """Return whether the program begins later. `own` are the arguments among `before`."""
        return not own

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Insert the missing `--`, and parse the words."""
        options = (param for param in self.params if isinstance(param, TyperOption))
        valued = {name for option in options if not option.is_flag for name in option.opts}
        own: list[str] = ctx.meta.setdefault(ARGUMENTS, [])
        words = enumerate(args)
        for at, word in words:
            if word == "--":
                break
            if word.startswith("-"):
                if _awaits_value(word, valued):
                    next(words, None)
            elif self.is_own_argument(word, own, args[:at]):
                own.append(word)
            else:
                ctx.meta[UNMARKED] = True
                return super().parse_args(ctx, [*args[:at], "--", *args[at:]])
        return super().parse_args(ctx, args)


COMMAND_CLASS = CommandAtEnd


def _awaits_value(word: str, valued: set[str]) -> bool:
    """Return whether the next word is a value, as after `--user` and `-itu`, but not `-uroot`."""
    if word.startswith("--"):
        return word in valued
    places = [at for at, letter in enumerate(word) if f"-{letter}" in valued]
    return places[:1] == [len(word) - 1]


def late_flags(words: Sequence[str]) -> tuple[tuple[str, ...], str]:
    """Split `sh -it` into the command and the letters of `exec`'s flags, as release 0.3 did.

    A command with any other option stays whole, since that release refused it.
    """
    end = words.index("--") if "--" in words else len(words)
    flags = [word for word in words[:end] if word.startswith("-") and word != "-"]
    short = [_LONG.get(flag, flag) for flag in flags]
    if not all(re.fullmatch("-[ith]+", flag) for flag in short):
        return tuple(words), ""
    command = (*(word for word in words[:end] if word not in flags), *words[end + 1 :])
    return command, "".join(flag[1:] for flag in short)


def exec_(
    ctx: typer.Context,
    target: Target,
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND...", help="The command with its arguments.")
    ],
    interactive: Interactive = False,
    terminal: Tty = False,
    no_terminal: NoTty = False,
    user: User = "",
    variables: Variables = None,
    workdir: Workdir = "",
    index: Annotated[
        int | None, typer.Option(min=1, metavar="SLOT", help="Use this replica of the service.")
    ] = None,
) -> None:
    """Run a command in a task's container, or beside its process.

    With a short name such as `web`, the command gets your input and terminal, as in Compose. With a
    full name or an id, ask for them with `-it`, and write `--` before a command whose only options
    are `-i`, `-t` or `-h`.

    Beside a plain process, the command has the task's user, directory and environment. The exit
    code is that of the command, or 126 or 127 if the command could not be run. Ctrl-C ends the
    command; with `-t` Ctrl-C is passed on to the command. When the connection ends, the command is
    killed.

    Example: `meshswarm exec -u root web ls -l`
    """
    changes = _changes(user, variables, workdir)
    given = "i" * interactive + "t" * terminal + "T" * no_terminal
    _check_terminal(given)
    target = target if index is None else f"{target}.{index}"

    async def work(client: Client) -> int:
        client.dial(Lane.BULK)
        view = await client.read(*TABLES)
        name, argv, flags = names.full_name(view, target), tuple(command), given
        if name != target:
            flags = flags or _usual_flags()
        elif UNMARKED in ctx.meta and not (no_terminal or user or variables or workdir):
            argv, late = late_flags(command)
            if late:
                say(
                    f"-{late} is taken as an option of `exec`; `--` before the command passes it on"
                )
            if "h" in late:
                print(ctx.get_help())
                return 0
            flags += late
        request = _request(flags, kind=PipeKind.RUN, argv=argv, **changes)
        task = running_task(view, name)
        if view.service_named(name) is not None and len(view.tasks_of(task.service_id)) > 1:
            say(f"in {label(view, task)}, task {task.id}")
        return await attach(client, view, task, request)

    raise typer.Exit(ask(options_of(ctx), work))


def run(
    ctx: typer.Context,
    target: Target,
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[COMMAND...]", help="The command with its arguments, instead of the service's."
        ),
    ] = None,
    interactive: Interactive = False,
    terminal: Tty = False,
    no_terminal: NoTty = False,
    user: User = "",
    variables: Variables = None,
    workdir: Workdir = "",
    entrypoint: Annotated[
        str | None, typer.Option(metavar="COMMAND", help="Replace the service's entrypoint.")
    ] = None,
    as_always: Annotated[
        bool, typer.Option("--rm", help="Change nothing: the container is always removed.")
    ] = False,
    no_deps: Annotated[
        bool, typer.Option("--no-deps", help="Start none of the services that this one needs.")
    ] = False,
    build: Annotated[bool, typer.Option("--build", help="Build the image first.")] = False,
) -> None:
    """Run a command once, in a new container of a service.

    A short name such as `web` uses this folder's Compose file and the newest build. A full name
    such as `shop_web` uses the deployed version. The container gets no traffic. The command gets
    your input and terminal, and `run` returns its exit code. The container is removed when the
    command or your connection ends.

    Example: `meshswarm run --rm web ./manage.py migrate`
    """
    flags = "i" * interactive + "t" * terminal + "T" * no_terminal or _usual_flags()
    changes = _changes(user, variables, workdir)
    try:
        changes["entrypoint"] = None if entrypoint is None else tuple(shlex.split(entrypoint))
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--entrypoint") from error
    if changes["entrypoint"] == () and not command:
        raise typer.BadParameter("an empty entrypoint needs a command", param_hint="--entrypoint")
    request = _request(flags, kind=PipeKind.ONE_OFF, argv=tuple(command or ()), **changes)

    async def work(client: Client) -> int:
        async with task_for_run(client, target, request, no_deps=no_deps, build=build) as found:
            return await attach(client, *found, request)

    raise typer.Exit(ask(options_of(ctx), work))


def command_request(
    argv: tuple[str, ...], flags: str, user: str, variables: list[str] | None, workdir: str
) -> PipeRequest:
    """Return the request for a command in a task. Without `flags`, those of Compose apply."""
    changes = _changes(user, variables, workdir)
    return _request(flags or _usual_flags(), kind=PipeKind.RUN, argv=argv, **changes)


def _usual_flags() -> str:
    """Return the flags that Compose assumes: input always, and a terminal if we have one."""
    return "it" if sys.stdin.isatty() and sys.stdout.isatty() else "i"


def _check_terminal(flags: str) -> None:
    if "t" in flags and "T" in flags:
        raise typer.BadParameter("it does not go with -T", param_hint="--tty")
    if "t" in flags and "i" in flags and not sys.stdin.isatty():
        raise typer.BadParameter("standard input is not a terminal", param_hint="--tty")


def _changes(user: str, variables: list[str] | None, workdir: str) -> dict[str, Any]:
    """Return the fields of a request in which the command differs from the task."""
    if workdir and not workdir.startswith("/"):
        raise typer.BadParameter("the path must begin with /", param_hint="--workdir")
    pairs = []
    for text in variables or ():
        name, has_value, _ = text.partition("=")
        if not name:
            raise typer.BadParameter("a variable needs a name", param_hint="--env")
        if has_value or name in os.environ:
            pairs.append(text if has_value else f"{name}={os.environ[name]}")
    return {"user": user, "variables": tuple(pairs), "working_dir": workdir}


def _request(flags: str, **fields: Any) -> PipeRequest:
    """Return the request for a command. `flags` has the letters of `-i`, `-t` and `-T`."""
    _check_terminal(flags)
    window = terminal.window_size() if "t" in flags else None
    try:
        return PipeRequest(has_input="i" in flags or "T" in flags, window=window, **fields)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


async def attach(client: Client, view: View, task: Task, request: PipeRequest) -> int:
    """Run the command in the task, with this terminal. Return its exit code."""
    has_input, has_terminal = request.has_input, request.window is not None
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


# --- what `run` means: a service of this folder's file, or a deployed one -------------------------

RUN_TABLES = (*names.TABLES, Table.TASKS, Table.NODES, Table.REVISIONS)


@asynccontextmanager
async def task_for_run(
    client: Client, target: str, request: PipeRequest, *, no_deps: bool, build: bool
) -> AsyncIterator[tuple[View, Task]]:
    """Yield the task to which the command's pipe goes."""
    view = await client.read(*RUN_TABLES)
    files: Sequence[Content] = ()
    if found := _in_folder(view, target):
        project, loaded = found
        own = selected(loaded.spec, [target], with_needed=False)
        choices = Choices(project=project, only=own, rebuild=build or None)
        spec, files = (
            await one_off.spec_in_folder(client, loaded, choices, say_notice),
            loaded.files,
        )
        needed = selected(loaded.spec, [target], with_needed=not no_deps) - own
        await one_off.start_needed(
            client, loaded, Choices(project=project, only=needed), say_notice
        )
        view = await client.read(*RUN_TABLES)
        task = await one_off.task_like(client, view, loaded, spec)
    else:
        name = names.full_name(view, target)
        if build:
            raise typer.BadParameter(
                "it needs a service of this folder's file", param_hint="--build"
            )
        task = _deployed(view, name)
        spec = view.find_service(task.service_name if task else name, to_act=True).spec
    if task is not None:
        yield view, task
        return
    async with one_off.own_task(client, spec, files, request, say_notice) as prepared:
        yield prepared


def _in_folder(view: View, target: str) -> tuple[Project, Loaded] | None:
    """Return the folder's project, if the target is the short name of one of its services."""
    is_full = target in view.service_ids or target.rpartition(".")[0] in view.service_ids
    if is_full or target in view.tasks or (folder := find_folder()) is None:
        return None
    try:
        project = find_project()
    except NotFound:  # the user has only named a stack
        return None
    folder.is_source(view)
    try:
        loaded = load_with(project, [target])
    except MeshswarmError as error:
        if (name := f"{folder.stack}_{target}") in view.service_ids:
            error.details += (f"`meshswarm run {name} COMMAND` uses the deployed version instead",)
        raise
    specs = (
        service for service in loaded.spec.services if service.task.runtime is RuntimeKind.DOCKER
    )
    if f"{folder.stack}_{target}" not in {spec.name for spec in specs}:
        return None
    warn(say_notice, loaded.warnings)
    return project, loaded


def _deployed(view: View, name: str) -> Task | None:
    """Return the task whose container `run` copies, or None if `run` needs its own task."""
    if name in view.job_ids:
        raise Conflict(f"{name} is a job, not a service", hint=f"meshswarm job run {name}")
    try:
        return running_task(view, name)
    except Conflict:
        service = view.service_named(name)
        if service is None or service.spec.task.runtime is not RuntimeKind.DOCKER:
            raise
    return None
