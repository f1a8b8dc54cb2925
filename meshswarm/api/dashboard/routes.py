"""List the routes of the dashboard, and carry out its buttons."""

import asyncio
from pathlib import Path

from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

from meshswarm.actions.events import Level, Notice
from meshswarm.api.access import caller_of
from meshswarm.api.dashboard import deploy, pages, terminal, what_if
from meshswarm.api.dashboard.children import COMMAND, run_child
from meshswarm.api.dashboard.rendering import HEADERS
from meshswarm.api.dashboard.stream import fields_of
from meshswarm.api.dashboard.verbs import VERBS
from meshswarm.api.exchange import backend_of
from meshswarm.errors import NotFound

MAX_WARNINGS = 3


async def _do(request: Request) -> Response:
    """Run the action of a button. The answer is its message with its warnings, or its refusal."""
    caller_of(request)
    if (verb := VERBS.get(request.path_params["verb"])) is None:
        raise NotFound("there is no such button", hint="load the page again")
    caller, fields = caller_of(request, verb.need), await fields_of(request)
    verb.arguments(fields)  # refuses fields that do not fit
    order = {"verb": request.path_params["verb"], "fields": dict(fields)}
    said: dict[Level, list[str]] = {Level.WARNING: [], Level.NOTE: []}

    async def take(_: str, notice: Notice) -> None:
        if notice.level in said and len(said[notice.level]) < MAX_WARNINGS:
            said[notice.level].append(f"{notice.level.value.title()}: {notice.text}.")

    await run_child(backend_of(request), caller, COMMAND, order, take)
    message = " ".join((verb.done.format_map(fields), *said[Level.WARNING], *said[Level.NOTE]))
    return JSONResponse({"message": message}, headers=HEADERS)


class _Files(StaticFiles):
    """Styles and scripts. They need no login, and browsers ask whether their copy is current."""

    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        if isinstance(response, FileResponse):  # it leaves its file open if it is cancelled
            del response.headers["accept-ranges"]
            content = await asyncio.to_thread(Path(response.path).read_bytes)
            response = Response(content, headers=response.headers)
        response.headers.update(HEADERS | {"Cache-Control": "no-cache"})
        return response


ROUTES = (
    *pages.ROUTES,
    *pages.SEARCH_ROUTES,
    Route("/ui/do/{verb}", _do, methods=["POST"]),
    *what_if.ROUTES,
    *deploy.ROUTES,
    *terminal.ROUTES,
    Mount("/ui/static", _Files(directory=Path(__file__).parent / "static")),
)
