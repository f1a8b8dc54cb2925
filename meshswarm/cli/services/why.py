"""`meshswarm why`: explain each slot that is missing or unhealthy, and the state of jobs."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Annotated, Any, cast

import typer

from meshswarm.actions.checks.network_warnings import service_warnings
from meshswarm.actions.services.names import full_name
from meshswarm.actions.vitals import requests_now, requests_row
from meshswarm.actions.waiting.wait import last_lines
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import folder_of, services_in, stack_of
from meshswarm.cli.terminal.complete import complete_service_or_job
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.cli.terminal.options import Format, Output, Stale, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.client import Client
from meshswarm.errors import NotFound, Unavailable
from meshswarm.formats.wording import age
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import Service
from meshswarm.model.task import TaskState
from meshswarm.network.traffic_report import endpoint_reports, traffic_sentences
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports import git
from meshswarm.reports.explain.ways_out import without_ways
from meshswarm.reports.managers import fenced_sentences
from meshswarm.reports.plain import plain
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Measures, Problem, problem_row
from meshswarm.reports.why import (
    IN_SUMMARY,
    Exit,
    SlotReport,
    WhyReport,
    concerning,
    why_job,
    why_node,
)
from meshswarm.reports.why import why as explain
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.view import View

type LastLines = dict[TaskId, list[str]]

MAX_READ = 3
"""The number of slots whose last lines are read."""

MAX_TOLD = 50
"""The number of slots that are described. The others are counted."""


def why(
    ctx: typer.Context,
    service: Annotated[
        str | None,
        typer.Argument(
            help="The name of a service, job, stack or node, or the beginning of a service's id.",
            metavar="[SERVICE|JOB|STACK|NODE]",
            autocompletion=complete_service_or_job,
            show_default="all services of this folder's project",
        ),
    ] = None,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """Explain why a service or node does not run as it should.

    The command also says which tasks get traffic, and why others do not.

    For a job, the command shows the next scheduled time, which scheduled runs were skipped and why,
    and the state of the last run. A single run is named `JOB-NUMBER`.

    For a stack that follows git, and for its services, the command shows the last commit, its
    outcome, and the changes by hand.

    Example: `meshswarm why shop_web`
    """
    options = options_of(ctx, output, stale=stale)
    if service is None:
        folder_of()  # a usage error needs no cluster

    async def look(client: Client) -> list[tuple[dict[str, object], list[str]]]:
        try:
            view = await client.read()
        except Unavailable as error:
            error.details += tuple(fenced_sentences(await client.statuses()))
            raise
        problems = problems_in(view, now_ms(), Measures(requests=await requests_now(client, view)))
        if stack := _stack_meant(view, service):
            return [await _of_stack(client, view, stack, options.format, problems)]
        node = service and (view.node_named(service) or view.nodes.get(NodeId(service)))
        if service and node and not _is_service(view, service):
            lines = list(why_node(view, node, now_ms(), problems))
            rows = [problem_row(x) for x in problems if node.name in (x.subject, x.node)]
            return [({"node": node.name, "summary": lines, "problems": rows}, lines)]
        names = services_in(view, None) if service is None else [_named(view, service)]
        if service is None:
            names += _open_migrations(view, stack_of(view, folder_of()))
        return [await _explained(client, view, name, options.format, problems) for name in names]

    found = ask(options, look)
    if options.wants_document:
        documents = [document for document, _ in found]
        show_document(options, documents if service is None else documents[0])
        return
    texts = ["\n".join(lines) for _, lines in found if lines]
    if found and options.format is not Format.NAME and (of_git := found[0][0].get("git")):
        texts.append("\n".join(cast("list[str]", of_git)))  # all services are of one stack
    if texts:
        print(*texts, sep="\n" if options.format is Format.NAME else "\n\n")


def _stack_meant(view: View, name: str | None) -> str | None:
    """Return the stack to explain as a whole; None if the user means services or a node."""
    if name is None:
        name = folder_of().stack
        is_other = name in view.stacks
    else:
        is_other = name in view.service_ids or name in view.job_ids
        if name in view.stacks and name not in view.git_stacks:
            return None if _is_service(view, name) else name
    return name if name in view.git_stacks and not is_other else None


def _is_service(view: View, text: str) -> bool:
    with suppress(NotFound):  # only another project has such a service
        return full_name(view, text) in {*view.service_ids, *view.job_ids}
    return False


def _named(view: View, text: str) -> str:
    """Return the full name. Raise `NotFound` if git may explain why the service is missing."""
    name = full_name(view, text)
    if name not in view.service_ids and name not in view.job_ids:
        for row in view.git_stacks.values():
            if name.startswith(f"{row.name}_") and (state := git.stack_state(row)) != "synced":
                raise NotFound(
                    f"there is no service {name!r}; stack {row.name} follows git, and is {state}",
                    hint=f"meshswarm why {row.name}",
                )
    return name


async def _of_stack(
    client: Client, view: View, stack: str, form: Format, problems: Sequence[Problem]
) -> tuple[dict[str, object], list[str]]:
    """Return the explanations of all services of a stack."""
    names = [
        service.spec.name for service in view.services_of(stack) if not service.spec.mode.is_job
    ]
    names += _open_migrations(view, stack)
    found = [await _explained(client, view, name, form, problems) for name in names]
    gap = [] if form is Format.NAME else [""]
    lines = [line for _, some in found for line in (*gap, *some)][len(gap) :]
    if gap and stack not in view.stacks:
        lines.append(f"stack {stack} does not run")
    services = [document for document, _ in found]
    return {"stack": stack, "services": services, **git_document(view, stack)}, lines


def _open_migrations(view: View, stack: str) -> list[str]:
    """Return the stack's services in a job mode that have a slot to explain."""
    rows = (r for r in view.services_of(stack) if r.spec.mode.is_job and not is_of_job(view, r))
    return [row.spec.name for row in rows if explain(view, row, now_ms()).slots]


def git_document(view: View, stack: str | None) -> dict[str, list[str]]:
    """Return the sentences about the stack's git source; nothing if it follows none."""
    if (row := view.git_stacks.get(stack or "")) is None:
        return {}
    return {"git": list(git.explained(view, row, now_ms()))}


async def _explained(
    client: Client, view: View, name: str, form: Format, problems: Sequence[Problem]
) -> tuple[dict[str, object], list[str]]:
    """Return the explanation of one service or job, as a document and in lines."""
    moment, is_read = now_ms(), form in (Format.TABLE, Format.WIDE)
    job = view.job_named(name) if view.service_named(name) is None else None
    of_job = why_job(view, job, moment) if job else None
    report = of_job.run if of_job else explain(view, view.find_service(name), moment, problems)
    traffic = {} if of_job else traffic_document(view, view.find_service(name))
    if traffic:
        requests = (await requests_now(client, view)).get(view.find_service(name).id)
        if requests is not None:
            traffic["traffic"].insert(0, f"in the last minute: {requests}")
        traffic |= requests_row(requests)
    lines = [*of_job.summary] if of_job and is_read else []
    if report is not None and is_read:
        lines += () if of_job else _headlines(name, problems)
        lines += in_lines(report, moment, await _crashes(client, report))
    elif report is not None:
        lines += (_name(report, slot) for slot in report.slots)
    if is_read and traffic.get("traffic"):
        lines += ["", *traffic["traffic"]]
    of_git = git_document(view, (job or view.find_service(name)).spec.stack)
    document = cast("dict[str, object]", plain(of_job or report)) | traffic | of_git
    return document | problems_document(view, name, problems), lines


def _headlines(name: str, problems: Sequence[Problem]) -> Iterator[str]:
    """Yield the sentence and the remedy of each trouble whose details the report has."""
    for problem in problems:
        if (
            problem.code in IN_SUMMARY
            and problem.is_trouble
            and name in problem.services
            and not problem.cause
        ):
            is_circle = problem.command in ("", f"meshswarm why {name}")
            yield problem.headline + ("" if is_circle else f"; try: `{problem.command}`")


def problems_document(view: View, name: str, problems: Sequence[Problem]) -> dict[str, object]:
    """Return the problems of a service or job, and their causes."""
    own = [problem for problem in problems if name in problem.services]
    found = concerning(view, service, problems) if (service := view.service_named(name)) else own
    return {"problems": [problem_row(problem) for problem in found]}


def traffic_document(view: View, service: Service) -> dict[str, Any]:
    """Return where the service's traffic goes, in sentences and for each task."""
    return {
        "traffic": [*traffic_sentences(view, service), *service_warnings(view, service)[:MAX_TOLD]],
        "endpoints": plain(endpoint_reports(view, service.id)),
    }


async def _crashes(client: Client, report: WhyReport) -> LastLines:
    """Return, for the first few slots, the last lines of the task that failed last."""
    found: LastLines = {}
    for slot in report.slots:
        if slot.exits and slot.exits[0].state is TaskState.FAILED and len(found) < MAX_READ:
            name, end = _name(report, slot), slot.exits[0]
            found[end.task_id] = await last_lines(
                client, end.task_id, name, end.message, say_notice
            )
    return found


def in_lines(report: WhyReport, moment_ms: int, written: LastLines) -> Iterator[str]:
    """Yield the report as people read it."""
    yield from report.summary
    for slot in report.slots[:MAX_TOLD]:
        state = "missing" if slot.state is None else slot.state.label
        where = "" if slot.node is None else f" on {slot.node}"
        since = "" if not slot.since_ms else f" for {age(slot.since_ms, moment_ms)}"
        yield ""
        said = f": {without_ways(slot.message, report.summary)}" if slot.message else ""
        yield f"{_name(report, slot)} {state}{where}{since}{said}"
        for node, reasons in slot.refusals.items():
            yield f"  {node} {', and '.join(reasons) or 'could take it'}"
        yield from _history(slot, moment_ms, written)
    more = len(report.slots) - MAX_TOLD
    if more > 0:
        yield ""
        yield f"{more} more are not well; all of them: meshswarm why {report.service} -o json"


def _history(slot: SlotReport, moment_ms: int, written: LastLines) -> Iterator[str]:
    """Yield a line for each ended task of the slot.

    Consecutive tasks that ended in the same way share a line, which counts them.
    """
    for _, group in groupby(slot.exits, key=lambda end: (end.state, end.exit_code, end.message)):
        ends = list(group)
        yield f"  {_ended(ends[0], _how_often(slot, ends), moment_ms)}"
        yield from (f"    | {line}" for line in written.get(ends[0].task_id, ()))


def _how_often(slot: SlotReport, ends: list[Exit]) -> str:
    """Return the words that count these tasks, which ended alike; "" for a single task.

    Of the tasks before the reported ones it is only known that they failed, and not how.
    """
    if len(ends) < len(slot.exits) or len(ends) >= slot.failures:
        return f" {len(ends)} times, last" if len(ends) > 1 else ""
    if ends[0].state is TaskState.FAILED:
        return f" {slot.failures} times, last"
    return f" at least {len(ends)} times, last" if len(ends) > 1 else ""


def _name(report: WhyReport, slot: SlotReport) -> str:
    return f"{report.service}.{slot.slot or slot.node}"


def _ended(end: Exit, often: str, moment_ms: int) -> str:
    said = end.message or end.reason.value
    is_mentioned = end.exit_code is None or f"exit code {end.exit_code}" in said
    code = "" if is_mentioned else f" with exit code {end.exit_code}"
    where = "" if end.node is None else f" on {end.node}"
    when = f"{age(end.at_ms, moment_ms)} ago"
    return f"before: {end.state.label}{often}{where} {when}{code}: {said}"
