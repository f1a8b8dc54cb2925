"""The page "What if": `meshswarm simulate` for a host that dies or is drained."""

from collections.abc import Mapping, Sequence
from itertools import count, pairwise
from typing import Any

from attrs import frozen
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import caller_of
from meshswarm.api.dashboard.children import WHAT_IF, run_child
from meshswarm.api.dashboard.rendering import page, render, with_error_page
from meshswarm.api.dashboard.stream import Push, Pushing, fields_of, pieces_event
from meshswarm.api.exchange import backend_of
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats.wording import listed, span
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
            verdicts[outcome["node"]] = verdict(outcome)
            pieces = [rail("…")]
            if kind == "forecast":
                drawn, said = chart_of(outcome), sentence(outcome)
                pieces.append(answer(outcome=outcome, chart=drawn, said=said))
            await push(pieces_event(pieces))

        try:
            await run_child(backend, caller, WHAT_IF, order, take)
        except MeshswarmError as error:
            if not verdicts:  # else only the outcomes for other hosts are missing
                await push(pieces_event([answer(error=error)]))
        await push(pieces_event([rail("not computed")]))

    return Pushing(work)


def sentence(outcome: Outcome) -> tuple[str, str]:
    """Return what matters, and what is fine."""
    harm = harm_of(outcome)
    if not outcome["has_quorum"]:
        return (
            f"The managers lose their majority. {harm}",
            "What runs goes on; nothing is replaced.",
        )
    if staying := outcome.get("staying"):
        stays = f"The drain does not end: {named(staying, 'stays', 'stay')} on {outcome['node']}."
        why = "No other node has the data, the capacity or the labels that are needed."
        return f"{stays} {harm}".rstrip(), why
    if harm:
        return harm, "All else goes on."
    return "No service has an outage.", "" if outcome["rows"] else "No task moves."


ROUTES = (
    Route("/ui/what-if", with_error_page(_page)),
    Route("/ui/what-if", _answer, methods=["POST"]),
)


# --- sentences and bars for a forecast of `children/dashboard.py` (pure) --------------------------

Outcome = Mapping[str, Any]

MAX_NAMED = 2
"""A sentence counts the services if there are more."""

MAX_NOTES = 3
MAX_TICKS = 5


@frozen(kw_only=True)
class Row:
    """One slot. A bar is its kind, with its left edge and its width in percent."""

    slot: str
    tone: str
    moves: str
    bars: tuple[tuple[str, float, float], ...]
    outage: str


@frozen(kw_only=True)
class Chart:
    """The rows on a common axis of time. A tick is its place in percent, and its label."""

    rows: tuple[Row, ...]
    ticks: tuple[tuple[float, str], ...]
    notes: tuple[tuple[str, str], ...]
    """Slots that stay down, each with its reason."""
    more_rows: int
    untouched: int
    standby: tuple[tuple[str, str], ...] = ()
    """Services, each with the fate of its volume group."""


def named(names: Sequence[str], one: str, many: str) -> str:
    """Return the services with their verb: `a is`, `a and b are`, `3 services are`."""
    subject = " and ".join(names) if len(names) <= MAX_NAMED else f"{len(names)} services"
    return f"{subject} {one if len(names) == 1 else many}".rstrip()


def harm_of(outcome: Outcome) -> str:
    """Return which services suffer and how, as a sentence; empty if none does."""
    out, away, short = outcome["out"], outcome["away"], outcome["short"]
    parts = [named(out, "stays down", "stay down")] if out else []
    if away:
        parts.append(
            f"{named(list(away), 'is away for', 'are away for up to')} {span(max(away.values()))}"
        )
    if short:
        parts.append(named(short, "stays short", "stay short"))
    return f"{listed(parts, ', and ')}." if parts else ""


def verdict(outcome: Outcome) -> tuple[str, str]:
    """Return the tone of the worst effect, and that effect in a few words."""
    out, away, short = (len(outcome[key]) for key in ("out", "away", "short"))
    if not outcome["has_quorum"]:
        return "down", "no majority"
    if out:
        return "down", f"{out} {'stays' if out == 1 else 'stay'} down"
    if outcome.get("staying"):
        return "warn", "does not end"
    if short:
        return "warn", f"{short} {'stays' if short == 1 else 'stay'} short"
    if away:
        return "warn", f"{away} away for {span(max(outcome['away'].values()))}"
    return "ok", "no outage"


def chart_of(outcome: Outcome) -> Chart:
    """Return the chart. Its axis ends a little after the last change."""
    rows = outcome["rows"]
    down_ms = outcome.get("down_ms", 0)
    end_ms = 1.2 * max(1_000, down_ms, *(row["spans"][-1][0] for row in rows))
    steps = (base * 10**power for power in count(2) for base in (1, 2, 5))
    step_ms = next(step for step in steps if end_ms / step <= MAX_TICKS)
    labels = {at_ms: span(at_ms) for at_ms in range(0, int(0.92 * end_ms), step_ms)}
    if down_ms and outcome["has_quorum"]:
        labels = {at: text for at, text in labels.items() if abs(at - down_ms) > end_ms / 7}
        labels[down_ms] = f"{span(down_ms)}: counts as down"
    reasons = {row["service"]: (row["slot"], row["reason"]) for row in rows if row["reason"]}
    return Chart(
        rows=tuple(_row(row, outcome, end_ms) for row in rows),
        ticks=tuple((round(100 * at / end_ms, 2), text) for at, text in sorted(labels.items())),
        notes=tuple(reasons.values())[:MAX_NOTES],
        standby=tuple(outcome.get("standby", ())),
        more_rows=outcome["more_rows"],
        untouched=outcome["untouched"],
    )


def _row(row: Mapping[str, Any], outcome: Outcome, end_ms: float) -> Row:
    service, spans = row["service"], [*row["spans"], (end_ms, "")]
    tone, outage = "ok", "none"
    if service in outcome["out"]:
        tone, outage = "down", "stays down"
    elif row["reason"]:
        tone, outage = "warn", "stays short"
    elif service in outcome["away"]:
        tone, outage = "down", span(outcome["away"][service])
    moves = "nowhere" if row["reason"] else "ends"
    return Row(
        slot=row["slot"],
        tone=tone,
        moves=f"to {row['node']}" if row["node"] else moves,
        bars=tuple(
            (kind, round(100 * begin / end_ms, 2), round(100 * (end - begin) / end_ms, 2))
            for (begin, kind), (end, _) in pairwise(spans)
            if kind != "unwanted"
        ),
        outage=outage,
    )
