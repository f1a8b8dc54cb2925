"""A terminal in a task: `meshswarm exec -it`.

The answer to one request carries the output, and the command lives as long as that request. Keys
and sizes come in further requests, one after the other.
"""

import base64
import secrets
import shlex
from weakref import WeakKeyDictionary

from attrs import define
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import caller_of
from meshswarm.api.backend import Backend
from meshswarm.api.dashboard import packages
from meshswarm.api.dashboard.rendering import page, with_error_page
from meshswarm.api.dashboard.stream import Push, Pushing, event, fields_of
from meshswarm.api.exchange import backend_of, body_of
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.pipe import MAX_SIDE, PIECE_BYTES, PipeKind, PipeRequest, WindowSize
from meshswarm.store.guards.own_stacks import own_view

RUNNING_COMMANDS = Need(AccessRole.DEPLOY, "running commands in tasks")

MAX_TERMINALS = 32
"""The number of open terminals on one manager."""


@define
class _Terminal:
    caller: Peer
    pipe: RemotePipe | None = None


_open: WeakKeyDictionary[Backend, dict[str, _Terminal]] = WeakKeyDictionary()


async def _page(request: Request) -> Response:
    caller = caller_of(request, RUNNING_COMMANDS)
    view = own_view(backend_of(request).view, caller.access)
    task = view.find_task(request.path_params["task"], to_act=True)
    node = view.nodes.get(task.node_id) if task.node_id else None
    host = node.name if node else "no node"
    name = f"{task.service_name}.{task.slot or host}"
    return page(
        request, caller, "terminal.html", task=task, name=name, host=host, packages=packages
    )


async def _run(request: Request) -> Response:
    """Run the posted command, and push its output until it ends."""
    caller, backend = caller_of(request, RUNNING_COMMANDS), backend_of(request)
    task = own_view(backend.view, caller.access).find_task(request.path_params["task"], to_act=True)
    window = _window(request)
    try:
        argv = tuple(shlex.split((await fields_of(request)).get("command", "")))
        pipe_request = PipeRequest(kind=PipeKind.RUN, argv=argv, has_input=True, window=window)
    except ValueError as error:
        raise Invalid(f"the command cannot be read: {str(error).lower():.100}") from None
    terminals = _open.setdefault(backend, {})

    async def work(push: Push) -> None:
        if len(terminals) >= MAX_TERMINALS:
            raise Unavailable(f"{MAX_TERMINALS} terminals are open on this manager; close one")
        key = secrets.token_urlsafe()
        terminal = terminals[key] = _Terminal(caller)
        try:
            async with backend.client_of(caller).pipe(task.id, pipe_request) as pipe:
                terminal.pipe = pipe
                await push(event("opened", key))
                while (output := await pipe.read()) is not None:
                    await push(event("output", base64.b64encode(output.data).decode()))
                await push(event("exit", pipe.exit_code))
        finally:
            del terminals[key]

    return Pushing(work)


def _window(request: Request) -> WindowSize:
    asked = request.query_params
    try:
        return WindowSize(rows=int(asked["rows"]), columns=int(asked["columns"]))
    except KeyError, ValueError:
        raise Invalid(f"`rows` and `columns` must be numbers from 1 to {MAX_SIDE}") from None


async def _input(request: Request) -> Response:
    """Pass on the typed bytes in the body, and the new size if the query has one."""
    caller = caller_of(request, RUNNING_COMMANDS)
    terminal = _open.get(backend_of(request), {}).get(request.path_params["key"])
    if terminal is None or terminal.pipe is None or terminal.caller != caller:
        raise NotFound("this terminal is closed")
    typed = await body_of(request, PIECE_BYTES)
    if request.query_params:
        await terminal.pipe.resize(_window(request))
    await terminal.pipe.write(typed)
    return Response(status_code=204)


ROUTES = (
    Route("/ui/terminal/{task}", with_error_page(_page)),
    Route("/ui/terminal/{task}", _run, methods=["POST"]),
    Route("/ui/terminal/{task}/{key}", _input, methods=["POST"]),
)
