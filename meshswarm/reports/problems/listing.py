"""List the problems of a cluster."""

from collections.abc import Iterator, Sequence

from attrs import evolve

from meshswarm.model.entry import ENTRY
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import TaskState
from meshswarm.reports.explain import outages
from meshswarm.reports.problems import managers
from meshswarm.reports.problems.backups import of_backups
from meshswarm.reports.problems.causes import Causes
from meshswarm.reports.problems.certificates import of_certificates, of_dns, of_middlewares
from meshswarm.reports.problems.codes import Code, Severity
from meshswarm.reports.problems.git import of_git
from meshswarm.reports.problems.measures import START, Measures
from meshswarm.reports.problems.nodes import of_nodes
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.services import of_job, of_releases, of_second_writers, of_service
from meshswarm.reports.problems.setup import of_setup
from meshswarm.reports.problems.standby import findings, findings_of
from meshswarm.store.lookups.backups import is_trial
from meshswarm.store.view import Table, View

TABLES = (
    *outages.TABLES,
    *(Table.HTTP_ENTRIES, Table.CERTIFICATES, Table.OBSERVATIONS, Table.VOLUME_TRANSFERS),
    *(Table.GIT_SOURCES, Table.GIT_STACKS, Table.STACKS, Table.STACK_REVISIONS),
)
"""The tables from which problems are derived."""

_RANKS: dict[Severity | Code, int] = {
    member: rank for rank, member in enumerate((*Severity, *Code))
}


def problems_in(view: View, now_ms: int, measures: Measures | None = None) -> list[Problem]:
    """Return all problems, the worst first, each with its cause. This looks at every task."""
    measures = measures or Measures()
    at_ms = max(now_ms, view.clock_ms)
    found = [
        *of_nodes(view, measures.start),
        *_of_managers(view, now_ms, measures),
        *of_setup(view, measures.answers),
        *of_second_writers(view),
        *of_certificates(view, at_ms),
        *of_dns(view, at_ms),
        *of_middlewares(view),
        *findings(view, at_ms),
        *of_backups(view, at_ms),
        *of_git(view, at_ms),
    ]
    for job in view.jobs.values():
        found += of_job(view, job)
    for service in (service for service in view.services.values() if not is_trial(service)):
        found += of_service(view, service, at_ms, measures.requests.get(service.id))
    told = {problem.app for problem in found if problem.code is Code.ROLLOUT_FAILED}
    found += (problem for problem in of_releases(view, at_ms) if problem.app not in told)
    return _with_causes(view, [*found, *_recovered(view, found)], at_ms)


def problems_of(view: View, service: Service, now_ms: int) -> list[Problem]:
    """Return the part of the list that concerns the service or a node. This costs less than the
    whole list, but finds no cause among other services."""
    found = [*of_nodes(view, START), *of_second_writers(view), *findings_of(view, service, now_ms)]
    own = () if is_trial(service) else of_service(view, service, now_ms)
    return _with_causes(view, [*found, *own], now_ms)


def rank_of(problem: Problem) -> tuple[int, int, str]:
    """Return the sort key that puts the worst problem first."""
    return _RANKS[problem.severity], _RANKS[problem.code], problem.subject


def _with_causes(view: View, found: Sequence[Problem], now_ms: int) -> list[Problem]:
    causes = Causes(view, found, now_ms)
    return sorted(
        (evolve(problem, cause=causes.cause_of(problem)) for problem in found), key=rank_of
    )


def _of_managers(view: View, now_ms: int, measures: Measures) -> Iterator[Problem]:
    if answers := measures.answers:
        yield from managers.of_quorum(answers, measures.start, managers.silent_nodes(view))
        yield from managers.of_witness(view, answers, now_ms)
        yield from managers.of_links(answers)
        yield from managers.of_managers(answers)
        clocks = {**measures.clocks, **managers.manager_clocks(answers)}
        yield from managers.of_clocks(clocks, view.clock_ms - now_ms)


def _recovered(view: View, found: Sequence[Problem]) -> Iterator[Problem]:
    """Yield the apps that have lost tasks with a node that is still down, and work again."""
    troubled = {
        problem.app
        for problem in found
        if problem.is_trouble and problem.code.check in ("services", "data")
    }
    for node in (node for node in view.sorted_nodes() if node.state is NodeState.DOWN):
        lost = (task for task in view.tasks_on(node.id) if task.status.state is TaskState.LOST)
        lost = (task for task in lost if task.status.since_ms >= node.since_ms)  # in this outage
        hit = (task for task in lost if task.slot and task.service_id not in view.runs)
        for app in sorted({task.stack or task.service_name for task in hit} - troubled - {ENTRY}):
            yield Problem(Code.RECOVERED, app, f"{app} works again", node=node.name, app=app)
