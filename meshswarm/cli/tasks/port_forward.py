"""`meshswarm port-forward`: reach ports of a task from this machine, over the mesh."""

import asyncio
import errno
import ipaddress
import re
import socket
from contextlib import AsyncExitStack, closing
from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.services.names import full_name
from meshswarm.actions.task_selector import label, running_task
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.tasks.execute import TABLES, Target
from meshswarm.cli.tasks.node_answer import pipe_to
from meshswarm.cli.terminal.messages import say, say_error
from meshswarm.cli.terminal.options import Options, Output, options_of
from meshswarm.cli.terminal.output import show_json_line
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, MeshswarmError, first_of
from meshswarm.model.pipe import MAX_PORT, PIECE_BYTES, PipeKind, PipeRequest

MAX_CONNECTIONS = 24
"""How many connections are forwarded at once. This leaves some of a node's pipes for `exec`."""


def port_forward(
    ctx: typer.Context,
    target: Target,
    ports: Annotated[
        list[str],
        typer.Argument(
            metavar="[LOCAL:]PORT...",
            help="A TCP port of the task. `8000:80` listens on 8000, and `:80` on a free port.",
        ),
    ],
    address: Annotated[
        str,
        typer.Option(
            metavar="IP", help="Listen on this address. Whoever reaches it can reach the task."
        ),
    ] = "127.0.0.1",
    output: Output = None,
) -> None:
    """Forward local ports to a service, until Ctrl-C.

    The ports need not be published, and the image needs no program for this. The traffic is
    encrypted, and passes through a manager. You need the same rights as for `exec`. When the
    service's task is replaced, new connections go to the new task.

    Example: `meshswarm port-forward db 5432`
    """
    pairs = [_ports_of(text) for text in ports]
    try:
        ipaddress.ip_address(address)
    except ValueError:
        message = f"`{address}` is not an IP address"
        raise typer.BadParameter(message, param_hint="--address") from None
    options = options_of(ctx, output)
    ask(options, lambda client: _serve(client, options, target, address, pairs))


def _ports_of(text: str) -> tuple[int, int]:
    """Return the local port, which is 0 for a free one, and the task's port."""
    if found := re.fullmatch(r"(?:([0-9]{0,5}):)?([0-9]{1,5})(?:/tcp)?", text):
        port = int(found[2])
        local = port if found[1] is None else int(found[1] or 0)
        if port and max(local, port) <= MAX_PORT:
            return local, port
    raise typer.BadParameter(f"`{text}` is not a TCP port such as 5432, 8000:80 or :80")


def _listener(address: str, local: int, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        return socket.create_server((address, local), family=family)
    except OSError as error:
        is_port = error.errno in (errno.EADDRINUSE, errno.EACCES)
        raise Conflict(
            f"cannot listen on port {local} of {address}: {str(error.strerror).split(' (')[0]}",
            hint=f"`:{port}` chooses a free local port" if is_port else "leave out --address",
        ) from error


def forward_row(address: str, local: int, task: str, port: int) -> dict[str, object]:
    """Return a forwarded port for programs."""
    return {"address": address, "local_port": local, "task": task, "port": port}


async def _serve(
    client: Client, options: Options, target: str, address: str, pairs: list[tuple[int, int]]
) -> None:
    """Listen on the local ports, and forward each connection through a pipe of its own."""
    view = await client.read(*TABLES)
    target = full_name(view, target)
    name = label(view, running_task(view, target))
    connections: set[asyncio.Task[None]] = set()

    def accept(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(connections) >= MAX_CONNECTIONS:
            say(f"warning: a connection was refused, because {MAX_CONNECTIONS} are open already")
            writer.close()
            return
        forwarding = group.create_task(_forward(client, target, port, reader, writer), name=name)
        connections.add(forwarding)
        forwarding.add_done_callback(connections.discard)

    async with asyncio.TaskGroup() as group, AsyncExitStack() as stack:
        listeners = [stack.enter_context(_listener(address, *pair)) for pair in pairs]
        for listener, (_, port) in zip(listeners, pairs, strict=True):
            stack.callback((await asyncio.start_server(partial(accept, port), sock=listener)).close)
            local = listener.getsockname()[1]
            if options.wants_document:
                show_json_line(forward_row(address, local, name, port))
            else:
                host = f"[{address}]" if ":" in address else address
                print(f"{host}:{local} -> {name}:{port}", flush=True)
        await asyncio.Event().wait()


async def _forward(
    client: Client,
    target: str,
    port: int,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Forward one connection. Its failure ends the command only if the client lacks the right."""
    request = PipeRequest(kind=PipeKind.CONNECT, port=port)
    with closing(writer):
        try:
            view = await client.read(*TABLES)
            async with pipe_to(client, view, running_task(view, target), request) as pipe:
                await _copy(pipe, reader, writer)
        except Denied:
            raise
        except MeshswarmError as error:
            say_error(error)
        except OSError as error:
            say(f"a connection to port {port} broke: {error.strerror or error}")


async def _copy(
    pipe: RemotePipe, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Copy bytes in both directions, until the task closes the connection."""

    async def send() -> None:
        while data := await reader.read(PIECE_BYTES):
            await pipe.write(data)
        await pipe.end_input()

    try:
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(send(), name="port-forward input")
            while (output := await pipe.read()) is not None:
                writer.write(output.data)
                await writer.drain()
            sending.cancel()
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
    if pipe.exit_code:
        raise ConnectionResetError("the task has reset it")
