"""List the problems of a cluster, and find the problem that has caused another one."""

from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve

from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.entry import ENTRY
from meshswarm.model.host_data import common_volumes
from meshswarm.model.node import NodeState
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.preview import PreviewPolicy
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.reports.explain import ways_out
from meshswarm.reports.problems import managers
from meshswarm.reports.problems.backups import of_backups
from meshswarm.reports.problems.codes import Code, Severity
from meshswarm.reports.problems.git import of_git
from meshswarm.reports.problems.nodes import of_nodes
from meshswarm.reports.problems.problem import START, Measures, Problem
from meshswarm.reports.problems.services import (
    of_job,
    of_releases,
    of_second_writers,
    of_service,
    of_split_volumes,
)
from meshswarm.reports.problems.setup import of_certificates, of_dns, of_middlewares, of_setup
from meshswarm.reports.problems.volume_groups import findings, findings_of
from meshswarm.store.lookups.backups import is_trial
from meshswarm.store.lookups.jobs import last_result
from meshswarm.store.lookups.previews import previews_in
from meshswarm.store.lookups.volume_transfers import name_of, present_holders
from meshswarm.store.view import Table, View

TABLES = (
    *ways_out.TABLES,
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
        *of_split_volumes(view),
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
    found += list(_recovered(view, found))
    # A preview may fail without alarming anybody. `problems_of` explains its services.
    for row, preview in previews_in(view):
        found = [x for x in found if not _is_of_preview(x, row.title, preview.policy)]
    return _with_causes(view, found, at_ms)


def _is_of_preview(problem: Problem, stack: str, policy: PreviewPolicy) -> bool:
    if problem.app:
        return problem.app == stack
    is_of_source = problem.code is Code.GIT_UNREADABLE and problem.subject == stack
    is_of_part = problem.subject.startswith(f"{stack}_")
    return is_of_source or is_of_part or policy.is_host_of(stack, problem.subject)


def problems_of(view: View, service: Service, now_ms: int) -> list[Problem]:
    """Return the part of the list that concerns the service or a node. This costs less than the
    whole list, but finds no cause among other services."""
    found = [*of_nodes(view, START), *of_second_writers(view), *findings_of(view, service, now_ms)]
    found += of_split_volumes(view) if common_volumes(service.spec) else ()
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


# --- causes ---------------------------------------------------------------------------------------


FRESH_MS = 300_000
"""For this time after the loss of a node, the loss explains all trouble in the stacks that had
tasks there. Many services need each other without `depends_on`."""

_LOST = (Code.NODE_DOWN, Code.NODE_UNHEALTHY)

_OF_TASKS = (
    *(Code.ROLLOUT_FAILED, Code.CRASH_LOOP, Code.SERVICE_DOWN, Code.SERVICE_STARTING),
    *(Code.SERVICE_SHORT, Code.REQUESTS_FAILING, Code.JOB_FAILED, Code.JOB_STUCK),
)
"""The problems that may be the fault of other services, or of hosts."""

_OF_POOLS = (Code.VOLUME_BLOCKED, Code.STANDBY_BEHIND)

_BY_REASON = {Reason.DISK_FULL: Code.DISK_LOW, Reason.OUT_OF_MEMORY: Code.HOST_OUT_OF_MEMORY}


class Causes:
    """The causes among the problems of one view. No chain of causes is a circle."""

    def __init__(self, view: View, problems: Iterable[Problem], now_ms: int) -> None:
        self._view = view
        self._keys = {
            (problem.code, problem.subject): problem.key
            for problem in problems
            if problem.is_trouble
        }
        self._lost: dict[NodeId, str] = {}
        self._hit_services: dict[ServiceId, str] = {}
        self._hit_stacks: dict[str | None, str] = {}
        for node in view.sorted_nodes():
            if key := self._key(node.name, *_LOST):
                self._lost[node.id] = key
                self._note_tasks(node.id, key, is_fresh=now_ms - node.since_ms < FRESH_MS)

    def _key(self, subject: str, *codes: Code) -> str:
        """Return the key of the subject's first problem with one of these codes; else ""."""
        return next(filter(None, (self._keys.get((code, subject)) for code in codes)), "")

    def _note_tasks(self, node_id: NodeId, key: str, *, is_fresh: bool) -> None:
        """Note the services that have just lost tasks with the node, or still miss them."""
        view = self._view
        for task in (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ())):
            if task.is_live or task.status.state is TaskState.LOST:
                if is_fresh or task.is_live or task.service_id in view.unplaced:
                    self._hit_services.setdefault(task.service_id, key)
                if is_fresh and task.stack is not None:
                    self._hit_stacks.setdefault(task.stack, key)

    def cause_of(self, problem: Problem) -> str:
        """Return the key of the problem that explains this one; empty if there is none."""
        suspects = (*self._of_cluster(problem), *self._of_service(problem))
        return next((key for key in suspects if key and key != problem.key), "")

    def _of_cluster(self, problem: Problem) -> Iterator[str]:
        if problem.code in (Code.NODE_DOWN, Code.NODE_SILENT):
            yield self._key("cluster", Code.MASS_OUTAGE)
        elif problem.code is Code.TASKS_FENCED:
            yield self._key("cluster", Code.NO_LEADER)
        elif problem.code is Code.PLAIN_REFUSED:
            return
        elif problem.code is Code.NODE_UNHEALTHY and self._is_cut_off(problem.node):
            yield self._key(problem.node, Code.PLAIN_REFUSED)
        elif problem.node:
            yield self._key(problem.node, Code.NODE_DOWN, Code.NODE_SILENT, Code.NODE_UNHEALTHY)
        if problem.code in _OF_POOLS:
            yield self._key(problem.node, Code.POOL_LOW)
        elif problem.code is Code.MAJORITY_THIN:
            yield self._key(problem.node, Code.MANAGER_SILENT, Code.MANAGER_LIMITED)

    def _is_cut_off(self, name: str) -> bool:
        node = self._view.nodes[self._view.node_ids[name]]
        return all(condition.kind is ConditionKind.OVERLAY for condition in node.conditions)

    def _of_service(self, problem: Problem) -> Iterator[str | None]:
        view, code, name = self._view, problem.code, problem.subject
        if code not in _OF_TASKS or (service := self._service_of(problem)) is None:
            return
        if (rollout := view.rollouts.get(service.id)) and rollout.rejection:
            # Its tasks run, and have failed more requests than the old ones.
            yield self._key(name, Code.ROLLOUT_FAILED)
            return
        needed = self._dependencies(service)
        yield from (self._hit_services.get(other.id) for other in (service, *needed))
        yield self._hit_stacks.get(service.spec.stack)
        yield from self._of_preemptions(service)
        for task in view.tasks_of(service.id):
            if task.node_id and task.status.reason in _BY_REASON:
                yield self._key(name_of(view, task.node_id), _BY_REASON[task.status.reason])
        if service.spec.backup is not None:
            yield from self._of_backup(service.spec.backup)
        if code is Code.ROLLOUT_FAILED:
            return
        yield self._key(name, Code.ROLLOUT_FAILED)
        down = (Code.SERVICE_STUCK, Code.SERVICE_STRANDED, Code.CRASH_LOOP, Code.SERVICE_DOWN)
        if code is Code.REQUESTS_FAILING:
            yield self._key(name, *down)
        # The store refuses cycles of dependencies, so some service is left without a cause.
        yield from (self._key(service.spec.name, *down) for service in reversed(needed))

    def _of_preemptions(self, service: Service) -> Iterator[str]:
        """Yield the nodes that were lost just before a task of the service was preempted."""
        view = self._view
        for task in (task for task in view.tasks_of(service.id) if task.ending is Reason.PREEMPTED):
            at_ms = task.status.since_ms if task.status.state.is_terminal else view.clock_ms
            for node_id, key in self._lost.items():
                if 0 <= at_ms - view.nodes[node_id].since_ms < FRESH_MS:
                    yield key

    def _service_of(self, problem: Problem) -> Service | None:
        view = self._view
        job = view.job_named(problem.subject) if problem.code is Code.JOB_FAILED else None
        run = last_result(view, job) if job else None
        return (
            view.services.get(run.service_id) if run else view.service_named(problem.services[-1])
        )

    def _dependencies(self, service: Service) -> list[Service]:
        """Return the services that this one depends on, also indirectly, the nearest first."""
        found, seen = [service], {service.id}
        for other_service in found:
            for dependency in other_service.spec.depends_on:
                other = self._view.service_named(dependency.service)
                if other is not None and other.id not in seen:
                    seen.add(other.id)
                    found.append(other)
        return found[1:]

    def _of_backup(self, spec: BackupSpec) -> Iterator[str | None]:
        if self._lost:
            named = [self._view.node_ids.get(name) for name in (spec.node, spec.to) if name]
            found = [] if spec.node else present_holders(self._view, spec.volume)
            yield from (self._lost.get(node_id) for node_id in (*found, *named) if node_id)
