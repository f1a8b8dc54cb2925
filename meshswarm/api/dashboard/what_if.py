"""The page "What if": `meshswarm simulate` for a host that dies or is drained."""

from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import caller_of
from meshswarm.api.dashboard import chart
from meshswarm.api.dashboard.children import WHAT_IF, run_child
from meshswarm.api.dashboard.posts import Push, Pushing, fields_of
from meshswarm.api.dashboard.rendering import page, render, with_error_page
from meshswarm.api.dashboard.stream import pieces_event
from meshswarm.api.exchange import backend_of
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats.wording import span
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.store.view import View

EVENTS = {"kill": "dies", "drain": "is drained"}
"""The options of `simulate`, in words."""

MAX_HOSTS = 12
"""The number of hosts whose outcomes stand beside the chart."""


def _hosts(view: View) -> list[Node]:
    """Return the hosts that are not down, managers first."""
    up = (node for node in view.sorted_nodes() if node.state is not NodeState.DOWN)
    return sorted(up, key=lambda node: node.role is not NodeRole.MANAGER)


def _event(text: str) -> str:
    if text not in EVENTS:
        raise Invalid(f"the event must be {' or '.join(EVENTS)}")
    return text


async def _page(request: Request) -> Response:
    """Show the question of `?kill=HOST` or `?drain=HOST`. Its script asks for the answer."""
    caller, view, asked = caller_of(request), backend_of(request).view, request.query_params
    names = [node.name for node in _hosts(view)]
    event = next((event for event in EVENTS if event in asked), "kill")
    chosen = view.find_node(asked[event]).name if event in asked else next(iter(names), "")
    return page(
        request,
        caller,
        "what_if.html",
        names=sorted({*names, chosen} - {""}),
        chosen=chosen,
        events=EVENTS,
        event=event,
    )


async def _answer(request: Request) -> Response:
    """Push the forecast for the chosen host, then the outcome for each other one."""
    caller, backend, fields = caller_of(request), backend_of(request), await fields_of(request)
    event, chosen = _event(fields.get("event", "")), backend.view.find_node(fields.get("node", ""))
    hosts = _hosts(backend.view)[:MAX_HOSTS]
    hosts = hosts if chosen in hosts else [*hosts[: MAX_HOSTS - 1], chosen]
    order = {"event": event, "nodes": [chosen.name, *(n.name for n in hosts if n != chosen)]}
    verdicts: dict[str, tuple[str, str]] = {}

    def rail(unknown: str) -> str:
        rows = [(node, *verdicts.get(node.name, ("off", unknown))) for node in hosts]
        values = {"rows": rows, "chosen": chosen.name, "event": event, "words": EVENTS[event]}
        return render("what_if_hosts.html", caller.access, **values)

    def answer(**values: object) -> str:
        return render("what_if_answer.html", caller.access, span=span, **values)

    async def work(push: Push) -> None:
        async def take(kind: str, outcome: Any) -> None:
            if kind == "say":
                return
            verdicts[outcome["node"]] = chart.verdict(outcome)
            pieces = [rail("…")]
            if kind == "forecast":
                drawn, said = chart.chart_of(outcome), _sentence(outcome)
                pieces.append(answer(outcome=outcome, chart=drawn, said=said))
            await push(pieces_event(pieces))

        try:
            await run_child(backend, caller, WHAT_IF, order, take)
        except MeshswarmError as error:
            if not verdicts:  # else only the outcomes for other hosts are missing
                await push(pieces_event([answer(error=error)]))
        await push(pieces_event([rail("not computed")]))

    return Pushing(work)


def _sentence(outcome: chart.Outcome) -> tuple[str, str]:
    """Return what matters, and what is fine."""
    harm = chart.harm(outcome)
    if not outcome["has_quorum"]:
        return (
            f"The managers lose their majority. {harm}",
            "What runs goes on; nothing is replaced.",
        )
    if harm:
        return harm, "All else goes on."
    return "No service has an outage.", "" if outcome["rows"] else "No task moves."


ROUTES = (
    Route("/ui/what-if", with_error_page(_page)),
    Route("/ui/what-if", _answer, methods=["POST"]),
)
