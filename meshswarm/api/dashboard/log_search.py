"""Search logs for a text. A child process reads them, so that no log can hold up the manager."""

from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.actions.events import Level
from meshswarm.api.access import caller_of
from meshswarm.api.dashboard.children import LOG_SEARCH, run_child
from meshswarm.api.dashboard.logs import KEPT_LINES, MAX_LINE_CHARS, shown_line
from meshswarm.api.dashboard.pages import value_of
from meshswarm.api.dashboard.rendering import page, with_error_page
from meshswarm.api.exchange import backend_of, status_of
from meshswarm.errors import MeshswarmError
from meshswarm.reports.wording import instant
from meshswarm.store.guards.own_stacks import own_view

TAIL = 10_000
"""The last lines of each task that a search reads."""

MAX_OFFERED = 1_000
"""The names that the form suggests."""


async def _search(request: Request) -> Response:
    """Show the form, and the lines that it has asked for. A refusal stands above the form."""
    caller, backend = caller_of(request), backend_of(request)
    asked = {
        "target": value_of(request, "of").strip(),
        "text": value_of(request, "text"),
        "tail": TAIL,
    }
    status = 200
    found: dict[str, object] = {}
    warnings: list[str] = []

    async def take(kind: str, value: Any) -> None:
        if kind == "found":
            lines = [
                (instant(at or 0) or "", task, shown_line(text))
                for at, task, text in value["lines"]
            ]
            found.update(value, lines=lines)
        elif value.level is Level.WARNING:
            warnings.append(f"Warning: {value.text}.")

    if asked["target"]:
        order = asked | {
            "lines": KEPT_LINES,
            "chars": MAX_LINE_CHARS + 1,
        }  # one more shows that a line is cut
        try:
            await run_child(backend, caller, LOG_SEARCH, order, take)
        except MeshswarmError as error:
            status = status_of(error)
            warnings.append(
                f"The search failed: {'; '.join(filter(None, (error.message, error.hint)))}"
            )
    view = own_view(backend.view, caller.access)
    names = sorted({*view.stacks, *view.service_ids, *view.job_ids})[:MAX_OFFERED]
    values = asked | {"found": found, "warnings": warnings, "names": names}
    return page(request, caller, "log_search.html", status, **values)


ROUTES = (Route("/ui/logs", with_error_page(_search)),)
