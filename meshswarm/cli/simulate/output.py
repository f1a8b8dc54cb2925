"""Print a forecast for people and programs. Pure.

The document of `simulate -o json` has `index`, `span_ms`, `assumed`, `timeline` (at_ms, kind,
service, slot, node, message), `left_out`, `services` and `pools`. `docs/json.md` lists their keys.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby

from attrs import evolve

from meshswarm.cli.terminal.output import WHOLE, Column, Listing
from meshswarm.cli.terminal.tables import hanging, wrapped
from meshswarm.forecast.forecast import Down, Forecast, Move, Question, ServiceForecast
from meshswarm.forecast.outage_log import NO_TRAFFIC, TRAFFIC, TimelineEvent
from meshswarm.forecast.pool_forecast import AssumedProvider
from meshswarm.forecast.simulated_groups import COPY_MS
from meshswarm.formats.wording import count, span
from meshswarm.reports.plain import plain
from meshswarm.store.view import View

MAX_ALIKE = 4
"""If the same happens to more slots of a service at once, they share a line."""

MAX_NAMED = 3
"""The number of slots or nodes that a line or a cell names."""


def document(view: View, question: Question, found: Forecast) -> dict[str, object]:
    """Return the whole forecast, for programs."""
    return {
        "index": int(view.index),
        "span_ms": found.span_ms,
        "assumed": {**_mapping(question.assumed), "down_ms": question.policy.down_ms},
        "timeline": plain(found.timeline),
        "left_out": found.left_out,
        "services": plain(found.services),
        "pools": plain(found.pools),
    }


def _mapping(value: object) -> dict[str, object]:
    found = plain(value)
    assert isinstance(found, dict), f"not a value with fields: {value!r}"
    return found


def preamble(view: View, question: Question) -> Iterator[str]:
    """Yield sentences about the model and its assumptions."""
    nodes, services = count(len(view.nodes), "node"), count(len(view.services), "service")
    yield f"a model of {nodes} and {services}, as of log entry {view.index}; nothing is changed"
    assumed = question.assumed
    health = "at the first attempt"
    if assumed.healthy_ms is not None:
        health = f"{lasting(assumed.healthy_ms)} after that"
    yield (
        f"assumed: images are there, a task starts in {lasting(assumed.start_ms)}, its health "
        f"check passes {health}, failing tasks keep failing, a silent node is down after "
        f"{lasting(question.policy.down_ms)}"
    )
    if view.volume_sets:
        yield f"assumed: a standby copy gets in sync within {lasting(COPY_MS)}"
    for name, provider in question.providers.items():
        yield f"assumed: {_provider(name, provider)}"
        if provider.basis != "given" and view.node_pools[name].state.list_error:
            yield (
                f"assumed: pool {name} removes no node, since its provider's `list` is failing or "
                "wrong (--node-start assumes that it works)"
            )


def _provider(pool: str, assumed: AssumedProvider) -> str:
    if assumed.error:
        return f"pool {pool} keeps failing to add nodes (--node-start assumes that it works)"
    basis = {
        "given": "",
        "history": f" (measured on {count(assumed.samples, 'node')})",
        "default": " (a guess: set it with --node-start)",
    }[assumed.basis]
    size = f"is like {assumed.like}" if assumed.like else "has what the pool declares"
    return f"a new node of pool {pool} is ready in {lasting(assumed.start_ms)}{basis}, and {size}"


def folded(line: str, width: int) -> str:
    """Return the line wrapped between words. Further lines are indented more than the first."""
    if len(line) <= width:
        return line
    indent = " " * (len(line) - len(line.lstrip()) + 2)
    return f"\n{indent}".join(wrapped(line, max(len(indent), width - len(indent))))


# --- the timeline -------------------------------------------------------------------------------


def timeline(found: Forecast, width: int = WHOLE) -> Iterator[str]:
    """Yield a line for each event. Many similar events share a line."""
    rows: list[tuple[str, str, str]] = []
    for _, alike in groupby(sorted(found.timeline, key=_moment), key=_likeness):
        group = list(alike)
        if len(group) <= MAX_ALIKE:
            rows += [(lasting(event.at_ms), _who(event), _what(event)) for event in group]
        else:
            rows.append((lasting(group[0].at_ms), group[0].service or "", _together(group)))
    times = max((len(row[0]) for row in rows), default=0)
    names = max((len(row[1]) for row in rows), default=0)
    for at, who, what in rows:
        yield hanging(f"{at:>{times}}  {who:<{names}}  ", what, width)
    if found.left_out:
        yield f"and {found.left_out} more"
    yield f"{'nothing happens' if not rows else ''}\nafter {lasting(found.span_ms)}:".lstrip("\n")


def _moment(event: TimelineEvent) -> tuple[float, bool]:
    """Sort by the printed time. Traffic comes last, so that it does not part similar events."""
    return round(event.at_ms / 1_000, 1), event.kind in (TRAFFIC, NO_TRAFFIC)


def _likeness(event: TimelineEvent) -> tuple[object, ...]:
    """Return the key that events on the same line have in common."""
    if event.slot is None:
        return (id(event),)
    return (event.at_ms // 1_000, event.kind, event.service, event.message)


def _who(event: TimelineEvent) -> str:
    return event.slot or event.service or event.node or event.kind


def _what(event: TimelineEvent) -> str:
    said = f": {event.message}" if event.message else ""
    match event.kind:
        case "placed":
            return f"goes to {event.node}"
        case "running" | "complete" | "failed":
            verb = {"running": "runs", "complete": "completed", "failed": "failed"}[event.kind]
            return f"{verb} on {event.node}{said}"
        case "healthy" | "unhealthy":
            return f"is {event.kind} on {event.node}{said}"
        case "traffic" | "no_traffic":
            return f"gets {event.kind.replace('_', ' ')} on {event.node}{said}"
        case "waiting":
            return f"waits{said}"
        case "stopping":
            return f"is told to stop on {event.node}{said}"
        case "shutdown":
            return f"has stopped on {event.node}"
        case "lost":
            return f"is lost with {event.node}"
        case "rejected":
            return f"could not start on {event.node}{said}"
        case _:
            return event.message


def _together(group: Sequence[TimelineEvent]) -> str:
    first = group[0]
    verb = {
        "placed": "have a node",
        "running": "run",
        "complete": "completed",
        "failed": "failed",
        "healthy": "are healthy",
        "unhealthy": "are unhealthy",
        TRAFFIC: "get traffic",
        NO_TRAFFIC: "get no traffic",
        "waiting": "wait",
        "stopping": "are told to stop",
        "shutdown": "have stopped",
        "lost": "are lost with their nodes",
        "rejected": "could not start",
    }[first.kind]
    said = f": {first.message}" if first.message else ""
    by_node: dict[str, int] = {}
    for event in group:
        if event.node is not None:
            by_node[event.node] = by_node.get(event.node, 0) + 1
    where = ", ".join(f"{number} on {node}" for node, number in sorted(by_node.items())[:MAX_NAMED])
    more = len(by_node) - MAX_NAMED
    if more > 0:
        where += f", and on {count(more, 'more node')}"
    return f"{len(group)} tasks {verb}{f' ({where})' if where else ''}{said}"


# --- the end ------------------------------------------------------------------------------------


def services(found: Forecast) -> Listing:
    """List how each service ends up. Unaffected services come last."""
    ordered = sorted(found.services, key=lambda forecast: (_is_calm(forecast), forecast.name))
    return Listing(
        columns=(
            Column("SERVICE", "name"),
            Column("BEFORE", lambda row: f"{row['serving_before']}/{row['wanted_before']}"),
            Column("AFTER", lambda row: f"{row['serving']}/{row['wanted']}"),
            Column("LONGEST OUTAGE", "outage"),
            Column("TOO FEW FOR", "short"),
            Column("MOVES", "moves"),
        ),
        rows=[
            {
                "name": forecast.name,
                "serving_before": forecast.serving_before,
                "wanted_before": forecast.wanted_before,
                "serving": forecast.serving,
                "wanted": forecast.wanted,
                "outage": _how_long(forecast.longest_outage_ms, goes_on=forecast.is_out),
                "short": _how_long(forecast.longest_too_few_ms, goes_on=forecast.is_too_few),
                "moves": _moves(forecast.moved),
            }
            for forecast in ordered
        ],
    )


def pools(found: Forecast) -> Listing:
    """List how many nodes each pool has before, at most, and in the end."""
    return Listing(
        columns=(
            Column("POOL", "name"),
            Column("NODES BEFORE", "nodes_before"),
            Column("PEAK", "nodes_most"),
            Column("AFTER", "nodes"),
            Column("COMING", lambda row: row["coming"] or None),
            Column("MAX", "max"),
            Column("NOTE", "why", is_note=True),
        ),
        rows=[_mapping(forecast) for forecast in found.pools],
    )


def _is_calm(forecast: ServiceForecast) -> bool:
    return not (forecast.longest_too_few_ms or forecast.moved or forecast.down)


def _how_long(ms: int, *, goes_on: bool) -> str:
    return f"{lasting(ms)}, goes on" if goes_on else lasting(ms) if ms else ""


def _moves(moved: Sequence[Move]) -> str:
    """Describe the first moves, such as `2 from n2 to n3` for slot 2, and count the others."""
    phrases = [_move(move) for move in moved[:MAX_NAMED]]
    more = len(moved) - len(phrases)
    return "; ".join([*phrases, *([f"{more} more"] if more > 0 else [])])


def _move(move: Move) -> str:
    slot = move.slot.rpartition(".")[2]
    if slot in (move.from_node, move.to_node):  # of a global service
        return f"{slot} is gone" if move.to_node is None else f"{slot} is new"
    if move.to_node is None:
        return f"{slot} left {move.from_node}"
    if move.from_node is None:
        return f"{slot} to {move.to_node}"
    return f"{slot} from {move.from_node} to {move.to_node}"


def what_stays_down(found: Forecast) -> Iterator[str]:
    """Yield why services have too few tasks, their unfinished rollouts, and the slots that stay
    down. Many slots with the same reasons are told once."""
    short = [
        service_forecast
        for service_forecast in found.services
        if service_forecast.too_few_reason and service_forecast.longest_too_few_ms
    ]
    if short:
        yield ""
    for forecast in short:
        yield (
            f"{forecast.name} {'has' if forecast.is_too_few else 'had'} too few: "
            f"{forecast.too_few_reason}"
        )
    for forecast in found.services:
        for sentence in (*forecast.standby, *forecast.summary):
            yield f"{forecast.name}: {sentence}"
        for _, alike in groupby(forecast.down, key=lambda down: evolve(down, slot="")):
            first, *others = alike
            if len(others) >= MAX_ALIKE:
                yield from _down(first)
                yield f"the same holds for {len(others)} more tasks of {forecast.name}"
            else:
                yield from (line for down in (first, *others) for line in _down(down))


def _down(down: Down) -> Iterator[str]:
    verb = "was down before, and stays so" if down.was_down else "stays down"
    if down.is_new:
        verb = "is new, and does not work"
    said = f": {down.message}" if down.message else ""
    if down.refusals:
        yield ""  # a paragraph of its own
    yield f"{down.slot} {verb} ({down.state}){said}"
    for node, reasons in down.refusals.items():
        yield f"  {node} {', and '.join(reasons) or 'could take it'}"


def lasting(ms: int) -> str:
    """Return a duration as the timeline shows it."""
    return span(ms, short=True)
