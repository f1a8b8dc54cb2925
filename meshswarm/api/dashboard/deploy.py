"""The pages "Deploy" and "Variables": the plan of a file or of one variable, then its deploy."""

import re
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from attrs import frozen
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.actions.events import Level, Notice
from meshswarm.actions.stacks.kept_variables import kept_in
from meshswarm.api.access import caller_of
from meshswarm.api.dashboard import what_if
from meshswarm.api.dashboard.buttons import command
from meshswarm.api.dashboard.children import DEPLOY, PLAN, run_child
from meshswarm.api.dashboard.lists.stacks import return_button
from meshswarm.api.dashboard.models.words import counted
from meshswarm.api.dashboard.pages import value_of
from meshswarm.api.dashboard.rendering import page, render, with_error_page
from meshswarm.api.dashboard.stream import Push, Pushing, fields_of, pieces_event
from meshswarm.api.exchange import backend_of
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound
from meshswarm.formats.wording import listed
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.stack import specs_of
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.handlers.stack_revisions import present_stack

DEPLOYING = Need(AccessRole.DEPLOY, "deploying")

MAX_FORM_BYTES = 256 << 10
"""The size of the file with its variables, as a browser encodes them."""

ACTIONS = ("create", "change", "remove")

VARIABLES = "/ui/variables"
ACTIONS_ON_VARIABLES = {"set": "Set it", "remove": "Remove it", "leave": "Leave it to the file"}

MAX_VARIABLES = 1_000
"""The number of listed names. Any other one can be typed."""

MAX_ROWS = 200
MAX_NOTES = 20
"""The number of shown warnings, and of the last lines of a deploy's progress."""

_PLACED = re.compile(r"(?:compose\.yml:(?:(\d+)([^:]*):)? )?(.*)", re.DOTALL)


@frozen
class Note:
    """An error or a warning. `line` is its first line in the file, or empty."""

    line: str
    more_lines: str
    text: str


def _notes(lines: Sequence[str]) -> list[Note]:
    matches = filter(None, map(_PLACED.fullmatch, lines))
    return [Note(*found.groups("")) for found in matches]


def _order(request: Request, fields: Mapping[str, str]) -> dict[str, object]:
    if _is_variable(request):
        if fields.get("action") not in ACTIONS_ON_VARIABLES:
            raise Invalid(f"the action must be one of {', '.join(ACTIONS_ON_VARIABLES)}")
        change = {key: fields.get(key, "") for key in ("stack", "value", "action", "service")}
        change["name"] = fields.get("name", "").strip()
        return {"variable": change, "base": fields.get("base", "")}
    texts = {name: fields.get(name, "") for name in ("file", "variables")}
    return {
        **texts,
        "name": fields.get("name", "").strip(),
        "base": fields.get("base", ""),
    }


def _is_variable(request: Request) -> bool:
    return request.url.path.startswith(VARIABLES)


def _answer(request: Request, caller: Peer, state: str, **values: object) -> bytes:
    values |= {"state": state, "is_variable": _is_variable(request)}
    return pieces_event([render("deploy_answer.html", caller.access, **values)])


async def _page(request: Request) -> Response:
    return page(request, caller_of(request, DEPLOYING), "deploy.html")


async def _variables_page(request: Request) -> Response:
    """Show the form for one variable, and the names of those that the stack has."""
    caller, stack = caller_of(request, DEPLOYING), value_of(request, "stack")
    view = own_view(backend_of(request).view, caller.access)
    if stack not in view.stacks:
        raise NotFound(f"there is no stack {stack!r}")
    specs = [spec for spec in specs_of(present_stack(view, stack)) if not spec.task.is_one_off]
    users: dict[str, list[str]] = {}
    for spec in specs:
        for name in {**spec.task.environment, **kept_in(spec)}:
            users.setdefault(name, []).append(spec.name)
    return page(
        request,
        caller,
        "variables.html",
        stack=stack,
        services=[spec.name for spec in specs],
        variables=sorted(users.items())[:MAX_VARIABLES],
        more=max(0, len(users) - MAX_VARIABLES),
        kept={name for spec in specs for name in kept_in(spec)},
        actions=ACTIONS_ON_VARIABLES,
    )


async def _plan(request: Request) -> Response:
    caller = caller_of(request, DEPLOYING)
    fields = await fields_of(request, MAX_FORM_BYTES)
    order, shown = _order(request, fields), partial(_answer, request, caller)
    said: list[str] = []

    async def work(push: Push) -> None:
        async def take(kind: str, value: Any) -> None:
            if kind == "notice":
                said.append(str(value) if value.level is Level.HINT else value.text)
            elif kind == "unnamed":
                await push(shown("unnamed"))
            else:
                _check_stack(caller, value["stack"])
                await push(shown("plan", notes=_notes(said[:MAX_NOTES]), **_drawn(value)))

        if not fields.get("name" if _is_variable(request) else "file", "").strip():
            await push(shown("empty"))
            return
        try:
            await run_child(backend_of(request), caller, PLAN, order, take)
        except MeshswarmError as error:
            await push(shown("refused", error=error, notes=_notes(error.details)))

    return Pushing(work)


def _check_stack(caller: Peer, stack: str) -> None:
    """Refuse a plan that the cluster would not let the caller carry out."""
    if (own := caller.access.stacks) and stack not in own:
        raise Denied(f"{caller.name} may only change {listed(own)}, not stack {stack}")


def _changes(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return parts such as `creates 2 services`. A noun is left out where it would repeat."""
    counts = Counter((row["is_job"], row["action"]) for row in rows)
    parts = []
    for is_job, noun in ((False, "service"), (True, "job")):
        some = [(action, counts[is_job, action]) for action in ACTIONS if counts[is_job, action]]
        parts += [f"{action}s {counted(number, noun)}" for action, number in some[:1]]
        parts += [f"{action}s {number}" for action, number in some[1:]]
    return parts


def _drawn(plan: Mapping[str, Any]) -> dict[str, object]:
    """Return the plan's sentence, button, rows and chart."""
    services, forecast = plan["services"], plan["forecast"]
    names = {
        action: [service["name"] for service in services if service["action"] == action]
        for action in ACTIONS
    }
    parts = _changes(services)
    harm = what_if.harm_of(forecast) if forecast else ""
    served = {row["service"] for row in forecast["rows"] if row["served"]} if forecast else set()
    steady = [name for name in names["change"] if name in served]
    fine = f"{what_if.named(steady, 'serves', 'serve')} throughout." if steady and not harm else ""
    removed = names["remove"]
    return {
        "stack": plan["stack"],
        "services": services[:MAX_ROWS],
        "more_services": max(0, len(services) - MAX_ROWS),
        "said": (f"This {listed(parts)}. {harm}" if parts else "", fine),
        "label": f"Deploy, and remove {what_if.named(removed, '', '')}" if removed else "Deploy",
        "base": plan["base"],
        "command": command("deploy", "compose.yml", "--name", plan["stack"]),
        "chart": what_if.chart_of(forecast) if forecast and forecast["rows"] else None,
    }


async def _deploy(request: Request) -> Response:
    """Deploy, and push the command's progress until the stack runs."""
    caller = caller_of(request, DEPLOYING)
    order = _order(request, await fields_of(request, MAX_FORM_BYTES))
    shown = partial(_answer, request, caller)
    lines: deque[str] = deque(maxlen=MAX_NOTES)
    stack, is_accepted = "", False

    async def work(push: Push) -> None:
        async def take(kind: str, value: str | Notice) -> None:
            nonlocal stack, is_accepted
            if isinstance(value, Notice):
                lines.append(str(value))
            elif kind == "accepted":
                is_accepted = True
            else:
                stack = value
            await push(shown("deploying", stack=stack, lines=lines))

        try:
            await run_child(backend_of(request), caller, DEPLOY, order, take)
        except MeshswarmError as error:
            back = return_button(backend_of(request).view, stack) if is_accepted else None
            ending = {"error": error, "notes": _notes(error.details), "is_accepted": is_accepted}
            await push(shown("failed", stack=stack, lines=lines, back=back, **ending))
        else:
            await push(shown("deployed", stack=stack, lines=lines))

    return Pushing(work)


ROUTES = (
    Route("/ui/deploy", with_error_page(_page)),
    Route("/ui/deploy", _deploy, methods=["POST"]),
    Route("/ui/deploy/plan", _plan, methods=["POST"]),
    Route(VARIABLES, with_error_page(_variables_page)),
    Route(VARIABLES, _deploy, methods=["POST"]),
    Route(f"{VARIABLES}/plan", _plan, methods=["POST"]),
)
