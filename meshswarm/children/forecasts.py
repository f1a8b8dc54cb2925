"""`simulate --kill` and `simulate --drain`, with the values that the dashboard draws."""

import time
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from attrs import evolve

from meshswarm.actions.child import Caller
from meshswarm.actions.simulation import lags_of, question_of, state_and_managers
from meshswarm.actions.stacks.verdicts import verdicts_of
from meshswarm.answers import Answer
from meshswarm.client import Client
from meshswarm.forecast.forecast import Forecast, forecast
from meshswarm.forecast.serving_chart import NOBODY, SlotRow, slot_rows
from meshswarm.formats import codec
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.plain import plain
from meshswarm.reports.verdict import Verdict
from meshswarm.store.view import View

MAX_ROWS = 40
"""The number of slots in a chart, the worst first. The others are counted."""

OTHERS_S = 20.0
"""After this time no forecast for another node begins."""


def what_if(options: Caller, order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield the forecast for the first of the order's nodes, then an outcome for each other one."""

    async def read(client: Client) -> tuple[View, list[Answer], Mapping[Any, int | None]]:
        view, answers = await state_and_managers(client)
        return view, answers, await lags_of(client, view) if view.volume_sets else {}

    view, answers, lags = options.ask(read)
    began = time.monotonic()
    for number, node in enumerate(order["nodes"]):
        if number and time.monotonic() - began > OTHERS_S:
            return
        kill, drain = ([node], []) if order["event"] == "kill" else ([], [node])
        question = evolve(question_of(view, answers, kill=kill, drain=drain), lags=lags)
        found = forecast(view, question, now_ms())
        # Tasks that fail and restart by themselves are not part of the answer.
        rows = [row for row in slot_rows(found) if row.served]
        shown = {"node": node, **outcome(found, rows)}
        if not number:
            shown |= {
                "down_ms": question.policy.down_ms if kill else 0,
                "start_ms": question.assumed.start_ms,
                "span_ms": question.span_ms,
            }
        yield "other" if number else "forecast", shown


def all_verdicts(options: Caller) -> Iterator[tuple[str, object]]:
    """Yield the verdict of each stack."""

    async def judge(client: Client) -> list[Verdict]:
        return await verdicts_of(client, await client.read(), budget_s=OTHERS_S)

    return (("verdict", codec.unstructure(verdict)) for verdict in options.ask(judge))


def outcome(found: Forecast, rows: Collection[SlotRow]) -> dict[str, object]:
    """Return these rows of the forecast, and which of their services suffer."""
    touched = {row.service for row in rows}
    services = [forecast for forecast in found.services if forecast.name in touched]
    unserved = {row.service for row in rows if any(kind == NOBODY for _, kind in row.spans)}
    out = {forecast.name for forecast in services if forecast.is_out}
    away = [
        forecast
        for forecast in services
        if forecast.name in unserved - out and forecast.longest_outage_ms
    ]
    short = {row.service for row in rows if row.reason} - out

    def badness(row: SlotRow) -> tuple[bool, bool, bool]:
        return row.service not in out, row.service not in unserved, not row.reason

    return {
        "has_quorum": found.has_quorum,
        "out": sorted(out),
        "away": {forecast.name: forecast.longest_outage_ms for forecast in away},
        "short": sorted(short),
        "standby": [
            (forecast.name, text) for forecast in found.services for text in forecast.standby
        ][:MAX_ROWS],
        "rows": plain(sorted(rows, key=badness)[:MAX_ROWS]),
        "more_rows": max(0, len(rows) - MAX_ROWS),
        "untouched": len(found.services) - len(services),
    }
