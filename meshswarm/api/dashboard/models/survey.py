"""Look at the whole cluster for all pages. After a change, read only the services concerned."""

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property

from attrs import Factory, asdict, evolve, frozen

from meshswarm.api.dashboard.models.services import (
    MAX_EVENTS,
    OF_REPLICAS,
    ServiceCondition,
    ServiceState,
    Tile,
    by_service,
    state_of,
)
from meshswarm.api.dashboard.models.usage import Usage
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.ids import JobId, NodeId, ServiceId
from meshswarm.model.alert import Alert
from meshswarm.model.node import Node, NodeState
from meshswarm.model.task import TaskState
from meshswarm.reports.event_history import Event, node_past, service_past, task_past
from meshswarm.reports.explain.group_words import switched
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.folding import Fold, folded
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Measures, Problem
from meshswarm.reports.verdict import Verdicts
from meshswarm.store.lookups.backups import is_trial
from meshswarm.store.view import View

MAX_GAP_MS = 30_000
"""After a longer time without a survey, a service may have been well in between."""

MAX_OF_ONE = 2
"""The events of one service among those of the cluster, so that autoscaling hides no others."""

MAX_MESSAGE_CHARS = 60
"""In the rail, an event's reason stands for a longer message. The page of events has it all."""

_RANKS = {condition: rank for rank, condition in enumerate(ServiceCondition)}


@frozen(kw_only=True, eq=False)
class Survey:
    """The state of each service in one view."""

    view: View = Factory(View)
    at_ms: int = 0
    states: Mapping[ServiceId, ServiceState] = Factory(dict)
    listed: Sequence[ServiceState] = ()
    """The services without trials and the runs of jobs: the worst first, then by name."""
    last_runs: Mapping[JobId, ServiceState] = Factory(dict)
    counts: Mapping[ServiceCondition, int] = Factory(Counter)
    tiles: Mapping[NodeId, Sequence[Tile]] = Factory(dict)
    """The tasks of each host, by the names of their services."""
    events: Sequence[Event] = ()
    """The last events of the cluster, the latest first."""
    problems: Sequence[Problem] = ()
    """The problems that the view alone shows."""

    @property
    def is_calm(self) -> bool:
        """Whether all is quiet. Otherwise the words of some service may change with time alone."""
        return self.counts[ServiceCondition.QUIET] == len(self.listed) and not self.failing_jobs

    @cached_property
    def alerts(self) -> list[Alert]:
        """The alerts that fire, as `status` names them: without effects of others, and news."""
        found = firing(self.view, self.at_ms)
        return [alert for alert in found if not alert.cause and not alert.is_news]

    @property
    def failing_jobs(self) -> dict[str, ServiceState]:
        """The last runs that are in trouble, by the names of their jobs."""
        return {
            self.view.jobs[job_id].spec.name: state
            for job_id, state in self.last_runs.items()
            if state.condition is not ServiceCondition.QUIET
        }


@frozen(kw_only=True)
class Quorum:
    """The state of the managers, as the one that draws the pages knows it."""

    me: str
    leader: str | None
    voters: tuple[str, ...]
    unreached: tuple[str, ...] = ()
    """The voters to which this manager has no connection."""

    @property
    def is_lost(self) -> bool:
        """Whether too few managers are reached to elect a leader."""
        return self.leader is None and 2 * len(self.unreached) >= len(self.voters)


@frozen(eq=False)
class Scene:
    """Everything that pages are made from."""

    survey: Survey
    quorum: Quorum
    usage: Usage = Factory(Usage)
    verdicts: Verdicts = Factory(dict)

    @cached_property
    def problems(self) -> Sequence[Problem]:
        """The list of problems, with those that only the measurements show."""
        survey, usage = self.survey, self.usage
        if not (usage.answers or usage.requests):
            return survey.problems
        measures = Measures(answers=usage.answers, requests=usage.requests)
        return _continued(problems_in(survey.view, survey.at_ms, measures), survey.problems)

    @cached_property
    def troubles(self) -> list[Fold]:
        """The causes that `status` counts, with their effects. All is well if there are none."""
        return [fold for fold in folded(self.problems) if fold.cause.is_trouble]

    @property
    def unreached(self) -> list[str]:
        """The managers that this one does not reach, although the cluster counts them as ready."""
        nodes = filter(None, map(self.survey.view.node_named, self.quorum.unreached))
        return [node.name for node in nodes if node.state is NodeState.READY]

    @cached_property
    def of_nodes(self) -> dict[str, list[Fold]]:
        """The troubles of each node, by its name."""
        found: dict[str, list[Fold]] = {}
        for fold in folded([x for x in self.problems if x.code is not Code.MASS_OUTAGE]):
            if not fold.cause.app and (fold.cause.is_trouble or fold.cause.code.check == "nodes"):
                found.setdefault(fold.cause.subject, []).append(fold)
        return found


@frozen(kw_only=True)
class Repeated(Event):
    """The latest of some events that differ only in their times."""

    times: int = 1


def surveyed(view: View, now_ms: int, before: Survey | None = None) -> Survey:
    """Return the survey of a view. Quiet services that have not changed keep their states."""
    before = before or Survey()
    concerned = set(_concerned(before, view))
    is_continued = now_ms - before.at_ms <= MAX_GAP_MS
    problems = _continued(problems_in(view, now_ms), before.problems if is_continued else ())
    states, own = {}, by_service(problems)
    for service in view.sorted_services():
        known = before.states.get(service.id)
        is_kept = known and known.service is service and service.id not in concerned
        found = own.get(service.spec.name, ())
        if known is None or not is_kept or found:
            known = state_of(view, service, now_ms, found)
        states[service.id] = known
    tiles: dict[NodeId, list[Tile]] = {}
    for state in states.values():
        for node_id, some in state.tiles.items():
            tiles.setdefault(node_id, []).extend(some)
    listed, last_runs = [], {}
    for service_id, state in states.items():
        if is_trial(state.service):
            continue
        run = view.runs.get(service_id)
        job = view.jobs.get(run.job_id) if run and run.job_id else None
        if run is None or job is None:
            listed.append(state)
        elif run.number == job.runs:
            last_runs[job.id] = state
    listed.sort(key=lambda state: _RANKS[state.condition])
    newest = heapq.nlargest(
        MAX_EVENTS, [*listed, *last_runs.values()], lambda state: state.changed_ms
    )
    return Survey(
        view=view,
        at_ms=now_ms,
        states=states,
        listed=listed,
        last_runs=last_runs,
        counts=Counter(state.condition for state in listed),
        tiles=tiles,
        problems=problems,
        events=events_of(view, newest, heapq.nlargest(MAX_EVENTS, view.nodes.values(), _last_ms)),
    )


def _continued(problems: Sequence[Problem], earlier: Sequence[Problem]) -> list[Problem]:
    """Return the problems. Those of replicas keep their beginnings when the first tasks go."""
    began = {x.key: x.since_ms for x in earlier if x.code in OF_REPLICAS and x.since_ms}
    return [
        evolve(problem, since_ms=min(problem.since_ms, began[problem.key]))
        if problem.key in began
        else problem
        for problem in problems
    ]


def events_of(view: View, states: Iterable[ServiceState], nodes: Sequence[Node]) -> list[Event]:
    """Return the last events of these services and nodes, the latest first.

    With nodes, lost tasks are left out: they would hide the one event that explains them.
    """
    found = [event for node in nodes for event in node_past(node)]
    for row in view.volume_sets.values() if nodes else ():
        for switch in row.history if row.volumes else ():
            words = switched(view, row, switch)
            found.append(Event(at_ms=switch.at_ms, kind="volume", name=row.title, event=words))
    for state in states:
        own = {event.at_ms: event for event in service_past(view, state.service)}
        # A rollout stands for the revision with which it began.
        found += [own[at_ms] for at_ms in sorted(own)[-MAX_OF_ONE if nodes else 0 :]]
        tasks = (
            task for task in state.recent if not nodes or task.status.state is not TaskState.LOST
        )
        found += [list(task_past(view, task))[-1] for task in tasks]
    found.sort(key=lambda event: event.name)
    return [_briefly(repeated) for repeated in without_repeats(found)[:MAX_EVENTS]]


def without_repeats(events: Iterable[Event]) -> list[Repeated]:
    """Return the latest of each kind of event, with the number of its kind, the latest first."""
    alike: dict[Event, list[Event]] = {}
    for event in sorted(events, key=lambda event: -event.at_ms):
        alike.setdefault(evolve(event, at_ms=0, id=""), []).append(event)
    return [Repeated(**asdict(x[0], recurse=False), times=len(x)) for x in alike.values()]


def _briefly(event: Event) -> Event:
    return evolve(event, message="") if len(event.message) > MAX_MESSAGE_CHARS else event


def _last_ms(node: Node) -> int:
    return max([node.since_ms, *(event.at_ms for event in node.events[-1:])])


def _concerned(before: Survey, view: View) -> Iterator[ServiceId]:
    """Yield the services whose states may differ although their own rows are the same."""
    old = before.view
    yield from (task.service_id for task in _differing(old.tasks, view.tasks))
    yield from (rollout.service_id for rollout in _differing(old.rollouts, view.rollouts))
    yield from (run.service_id for run in _differing(old.runs, view.runs))
    yield from (row.service_id for row in _differing(old.observations, view.observations))
    nodes = {node.id for node in _differing(old.nodes, view.nodes)}
    for node_id in nodes:
        yield from (
            view.tasks[task_id].service_id for task_id in view.tasks_by_node.get(node_id, ())
        )
    for service_id, state in before.states.items():
        if state.condition is not ServiceCondition.QUIET or (
            nodes and state.service.spec.mode.is_global
        ):
            yield service_id


def _differing[K, R](before: Mapping[K, R], after: Mapping[K, R]) -> Iterator[R]:
    """Yield the rows that are new, changed or gone."""
    if before is not after:
        yield from (row for key, row in after.items() if before.get(key) is not row)
        yield from (row for key, row in before.items() if key not in after)
