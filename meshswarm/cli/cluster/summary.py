"""`meshswarm status`: say in a few lines whether all is well."""

import asyncio
import time
from collections.abc import Container, Iterator, Mapping, Sequence

import typer

from meshswarm.actions.doctor.cluster_checks import check_clocks, manager_clocks
from meshswarm.actions.doctor.data_checks import check_services
from meshswarm.actions.doctor.finding import Level
from meshswarm.actions.vitals import requests_now
from meshswarm.answers import Answer, leader_of
from meshswarm.cli.cluster import commands
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import is_terminal
from meshswarm.client import Client
from meshswarm.control.explain.rollout import why_rollout_waits
from meshswarm.control.explain.sick_nodes import memory_sentence
from meshswarm.control.explain.standby import findings
from meshswarm.control.explain.why import WhyReport, is_down, why
from meshswarm.errors import Unavailable
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.formats.wording import age, count, listed
from meshswarm.ids import ServiceId
from meshswarm.model.alert import ON_HOLD, AlertKind
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import TaskState
from meshswarm.model.vitals import UPDATE, Requests
from meshswarm.network.endpoints import network_problems
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.managers import differences, may_elect
from meshswarm.reports.wording import state_in_words
from meshswarm.store.lookups.backups import is_held, is_trial
from meshswarm.store.lookups.vitals import image_problem, new_digest
from meshswarm.store.view import View

MOST_TOLD = 10

WRONG_CLOCK_MS = 60_000
"""A clock that differs by more than this is a problem. `doctor` names smaller differences too."""

ELECTION_S, LOOK_S = 3.0, 0.1
"""How long to wait for an election, and the pause between two looks at it."""

UNKNOWN = "it is unknown whether all is well, since the state could not be read; try again"


def status(ctx: typer.Context, output: Output = None) -> None:
    """Say whether all is well, and what is wrong now.

    With `-o`, and in a pipe, the output is that of `cluster status`. In a pipe, the summary goes to
    standard error. The exit code is 7 if no manager leads.

    Example: `meshswarm status`
    """
    options = options_of(ctx, output)
    lines = ask(options, _look) if options.format is Format.TABLE else []
    if lines and is_terminal(options):
        print(*lines, sep="\n")
        return
    for line in lines:
        say(line)
    commands.status(ctx, output)
    if not lines and options.format is Format.TABLE:  # a manager leads after all
        say(UNKNOWN)


async def _look(client: Client) -> list[str]:
    """Return the summary; nothing without a leader, which `cluster status` explains."""
    answers = await client.statuses()
    deadline = time.monotonic() + ELECTION_S
    while may_elect(answers) and time.monotonic() < deadline:
        await asyncio.sleep(LOOK_S)
        answers = await client.statuses()
    if leader_of(answers) is None:
        return []
    try:
        view = await client.read()
        return summary(view, answers, now_ms(), await requests_now(client, view))
    except Unavailable:
        return []


def summary(
    view: View,
    answers: Sequence[Answer],
    at_ms: int,
    requests: Mapping[ServiceId, Requests] | None = None,
) -> list[str]:
    """Return the verdict, a line for each trouble, and the size of the cluster."""
    troubles = _troubles(view, answers, at_ms, requests or {})
    found, nodes = list(dict.fromkeys(troubles)), view.nodes.values()
    lines = [f"not all is well: {count(len(found), 'problem')}" if found else "all is well"]
    lines += (f"  - {text}" for text in found[:MOST_TOLD])
    lines += [f"  - and {len(found) - MOST_TOLD} more"] if len(found) > MOST_TOLD else []
    ready = sum(state_in_words(node) == NodeState.READY.value for node in nodes)
    services = sum(not one.spec.mode.is_job for one in _services(view))
    lines.append(f"{ready} of {count(len(view.nodes), 'node')} ready, {count(services, 'service')}")
    busy = (pair for pair in (requests or {}).items() if pair[1].per_s)
    for key, one in sorted(busy, key=lambda x: (-x[1].error_share, -x[1].per_s))[:MOST_TOLD]:
        lines += [f"{view.services[key].spec.name}: {one}"] if key in view.services else []
    if names := [one.spec.name for one in _services(view) if new_digest(view, one)]:
        lines.append(f"there are new images for {listed(names, most=MOST_TOLD)}")
    unchecked = (one.spec for one in _services(view) if image_problem(view, one))
    if names := [one.name for one in unchecked if one.labels.get(UPDATE) != "auto"]:
        unknown = f"it is unknown whether there are new images for {listed(names, most=MOST_TOLD)}"
        lines.append(f"{unknown}; see `meshswarm why {names[0]}`")
    return [*lines, "for more: meshswarm why NAME, or meshswarm doctor"] if found else lines


def _services(view: View) -> list[Service]:
    """Return the services by name, without the temporary copies that run on restored data."""
    return [one for one in view.sorted_services() if not is_trial(one)]


def _of_replicas(report: WhyReport, lost: Container[str]) -> Iterator[str]:
    """Yield what ails the replicas of a service. The alerts of the `lost` nodes explain the missing
    replicas of a global service there."""
    slots = report.slots
    if slots and report.healthy == report.desired:
        yield f"{report.service} has just started again after a failure"
    elif any(x.state is not TaskState.COMPLETE and (x.slot or x.node not in lost) for x in slots):
        yield f"not all replicas of {report.service} are well"


def _troubles(
    view: View, answers: Sequence[Answer], at_ms: int, requests: Mapping[ServiceId, Requests]
) -> Iterator[str]:
    """Yield the alerts, and the troubles that have not lasted long enough to raise an alert."""
    alerts = [one for one in firing(view, max(at_ms, view.clock_ms)) if not one.is_news]
    for alert in (one for one in alerts if not one.cause):
        is_lost = alert.kind is AlertKind.NODE_LOST  # its message says nothing of the time
        yield alert.message + (f" (began {age(alert.since_ms, at_ms)} ago)" if is_lost else "")
    told = {one.subject for one in alerts if not one.cause}
    lost = {one.subject for one in alerts if one.kind is AlertKind.NODE_LOST}
    yield from (one.what for one in check_services(view, told))
    yield from (one.statement for one in findings(view, at_ms) if one.is_trouble and not one.alert)
    for one in (one for one in _services(view) if one.spec.name not in told):
        if not one.spec.mode.is_job and not is_down(view, one):
            yield from _of_replicas(why(view, one, at_ms), lost)
        if waits := why_rollout_waits(view, one, at_ms):
            yield f"{one.spec.name}: {waits}"
        if one.id in requests and requests[one.id].trouble:
            yield f"{one.spec.name} {requests[one.id].trouble}"
    yield from filter(None, map(memory_sentence, view.sorted_nodes()))
    silent = {one.name for one in answers if one.status is None}
    for node in (one for one in view.sorted_nodes() if one.name not in told):
        if node.state is not NodeState.READY and node.availability is not Availability.DRAIN:
            yield f"{node.name} is {node.state.value}"
        elif node.name in silent:
            yield f"manager {node.name} does not answer"
    yield from (f"{name}: {text}" for name, text in network_problems(view) if name not in told)
    yield from (f"the state of manager {name} differs" for _, name, _ in differences(answers))
    clocks = check_clocks(manager_clocks(answers), view.clock_ms - at_ms, WRONG_CLOCK_MS)
    yield from (one.what for one in clocks if one.level is not Level.OK)
    if is_held(view):
        yield ON_HOLD
