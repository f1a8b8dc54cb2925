"""Answer the requests for the live pages, for their streams and for the search in logs."""

from typing import Any
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.actions.events import Level
from meshswarm.api.access import LOOKING, caller_of
from meshswarm.api.dashboard.children import LOG_SEARCH, run_child
from meshswarm.api.dashboard.drawing import Kind, Subject
from meshswarm.api.dashboard.lists.choice import LISTS
from meshswarm.api.dashboard.live import Dashboard
from meshswarm.api.dashboard.logs import KEPT_LINES, MAX_LINE_CHARS, shown_line
from meshswarm.api.dashboard.models.overview import Filter
from meshswarm.api.dashboard.models.services import ServiceCondition
from meshswarm.api.dashboard.rendering import Handler, page, with_error_page
from meshswarm.api.dashboard.stream import event_stream
from meshswarm.api.exchange import backend_of, status_of
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.errors import Invalid, MeshswarmError, NotFound
from meshswarm.model.access import check_reader
from meshswarm.reports.wording import instant
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.view import Table

MAX_VALUE_CHARS = 256
"""The longest value in the address of a page."""

_TITLES = {Kind.HOSTS: "Nodes", Kind.VOLUMES: "Data", Kind.ADD_NODE: "Add a node"}

_BELOW = {
    Kind.SERVICE: Kind.OVERVIEW,
    Kind.JOB: Kind.OVERVIEW,
    Kind.HOST: Kind.HOSTS,
    Kind.ADD_NODE: Kind.HOSTS,
    Kind.STACK: Kind.STACKS,
}
"""The page of the navigation to which each other page belongs."""


def _dashboard(request: Request) -> Dashboard:
    """Return the manager's dashboard, if it has the capacity for another page."""
    dashboard: Dashboard = request.app.state.dashboard
    dashboard.check_page_limit()
    return dashboard


def value_of(request: Request, name: str) -> str:
    """Return a value of the path or the query. Raises `Invalid` if it is too long."""
    value: str = request.path_params.get(name) or request.query_params.get(name, "")
    if len(value) > MAX_VALUE_CHARS:
        raise Invalid(f"`{name}` may have {MAX_VALUE_CHARS} characters at most")
    return value


def _subject(request: Request, kind: Kind) -> Subject:
    """Return what the caller asks to see. Raises `Invalid` for a filter that does not exist."""
    need = TABLE_NEEDS[Table.SECRETS] if kind is Kind.SECRETS else LOOKING
    access = caller_of(request, need).access
    if kind is Kind.STACK:
        name, revision = value_of(request, "name"), value_of(request, "revision") or "0"
        if not (revision.isascii() and revision.isdigit()):
            raise Invalid(f"{revision!r} is not the number of a revision")
        return Subject(kind=kind, access=access, name=name, revision=int(revision))
    if kind in (Kind.SERVICE, Kind.JOB, Kind.HOST):
        name, replica = value_of(request, "name"), value_of(request, "replica")
        return Subject(kind=kind, access=access, name=name, replica=replica)
    show, number = value_of(request, "show"), value_of(request, "page") or "1"
    if show and show not in tuple(ServiceCondition):
        raise Invalid(
            f"there is no filter {show!r}", hint=f"use one of {', '.join(ServiceCondition)}"
        )
    if not (number.isascii() and number.isdigit() and int(number) > 0):
        raise Invalid(f"{number!r} is not the number of a page")
    stack, text = value_of(request, "stack"), value_of(request, "q")
    chosen = Filter(show=show, stack=stack, q=text, page=int(number))
    return Subject(kind=kind, access=access, chosen=chosen)


def _page_of(kind: Kind) -> Handler:
    async def handle(request: Request) -> Response:
        subject, dashboard = _subject(request, kind), _dashboard(request)
        drawing, chosen = await dashboard.drawing(subject), subject.chosen
        query = {"name": subject.name, "replica": subject.replica}
        if subject.revision:
            query["revision"] = str(subject.revision)
        if not subject.name:
            query = {"q": chosen.q, "show": chosen.show, "stack": chosen.stack}
            query["page"] = str(chosen.page)
        return page(
            request,
            caller_of(request),
            "live.html",
            200 if dashboard.knows(subject) else 404,
            drawing=drawing,
            title=subject.name or _TITLES.get(kind, kind.value.title()),
            nav=_BELOW.get(kind, kind).value,
            search=chosen.q,
            live=f"/ui/live/{kind.value}?{urlencode(query)}",
        )

    return with_error_page(handle)


async def _live(request: Request) -> Response:
    """Stream the changes of a page."""
    name = request.path_params["kind"]
    if name not in {kind.value for kind in Kind}:
        raise NotFound("there is no such page")
    subject = _subject(request, Kind(name))
    return event_stream(_dashboard(request).events(subject))


async def _logs(request: Request) -> Response:
    """Stream the output of a service's tasks."""
    subject = _subject(request, Kind.SERVICE)
    service = backend_of(request).view.service_named(subject.name)
    check_reader(subject.access, service.spec.stack if service else None, "these logs")
    return event_stream(_dashboard(request).logs.events(subject.name, subject.replica))


ROUTES = (
    Route("/ui/", _page_of(Kind.OVERVIEW)),  # sessions count only under /ui, and / leads here
    Route("/ui/services/{name}", _page_of(Kind.SERVICE)),
    Route("/ui/jobs/{name}", _page_of(Kind.JOB)),
    Route("/ui/hosts", _page_of(Kind.HOSTS)),
    Route("/ui/hosts/{name}", _page_of(Kind.HOST)),
    Route("/ui/stacks/{name}", _page_of(Kind.STACK)),
    *(Route(f"/ui/{name}", _page_of(Kind(name))) for name in LISTS if name != Kind.STACK.value),
    Route("/ui/live/logs", _logs),
    Route("/ui/live/{kind}", _live),
)


# --- the search in logs ---------------------------------------------------------------------------
# A child process reads the logs, so that no log can hold up the manager.

TAIL = 10_000
"""The last lines of each task that a search reads."""

MAX_OFFERED = 1_000
"""The names that the form suggests."""


AROUND = ("0", "2", "5", "20")
"""The numbers of lines around each match that the form offers."""

MAX_WARNINGS = 10


async def _search(request: Request) -> Response:
    """Show the form, and the lines that it has asked for. A refusal stands above the form."""
    caller, backend = caller_of(request), backend_of(request)
    if (around := value_of(request, "around") or "0") not in AROUND:
        raise Invalid(f"`around` must be one of {', '.join(AROUND)}")
    asked = {
        "target": value_of(request, "of").strip(),
        "text": value_of(request, "text"),
        "around": int(around),
        "tail": TAIL,
    }
    status = 200
    found: dict[str, object] = {}
    warnings: list[str] = []

    async def take(kind: str, value: Any) -> None:
        if kind == "found":
            for line in value["lines"]:
                line["at"] = instant(line["at_ms"] or 0) or ""
                line["parts"] = [shown_line(part) for part in line["parts"]]
            found.update(value)
        elif value.level in (Level.WARNING, Level.NOTE):
            warnings.append(f"{value.level.value.title()}: {value.text}.")

    if asked["target"] or "text" in request.query_params:
        order = asked | {"most": KEPT_LINES, "chars": MAX_LINE_CHARS - 2}  # two marks of a cut
        try:
            await run_child(backend, caller, LOG_SEARCH, order, take)
        except MeshswarmError as error:
            status, why = status_of(error), "; ".join(filter(None, (error.message, error.hint)))
            warnings.insert(0, f"The search failed: {why}")
    view = own_view(backend.view, caller.access)
    names = sorted({*view.stacks, *view.service_ids, *view.job_ids})[:MAX_OFFERED]
    warnings = list(dict.fromkeys(warnings))
    if (more := len(warnings) - MAX_WARNINGS) > 0:
        warnings[MAX_WARNINGS:] = [f"And {more} more. Search one service to see them."]
    values = asked | {"found": found, "warnings": warnings, "names": names, "offered": AROUND}
    return page(request, caller, "log_search.html", status, **values)


SEARCH_ROUTES = (Route("/ui/logs", with_error_page(_search)),)
