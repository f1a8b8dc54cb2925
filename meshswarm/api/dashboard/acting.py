"""Carry out buttons, and list the pages that act."""

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from meshswarm.actions.events import Level, Notice
from meshswarm.api.access import caller_of
from meshswarm.api.dashboard import deploy, terminal, what_if
from meshswarm.api.dashboard.children import COMMAND, run_child
from meshswarm.api.dashboard.posts import fields_of
from meshswarm.api.dashboard.rendering import HEADERS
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


ROUTES = (
    Route("/ui/do/{verb}", _do, methods=["POST"]),
    *what_if.ROUTES,
    *deploy.ROUTES,
    *terminal.ROUTES,
)
