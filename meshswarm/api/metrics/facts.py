"""Gather what one scrape reports, with one look at each task. Pure."""

from collections import Counter
from collections.abc import Mapping
from functools import cached_property
from typing import Any

from attrs import frozen

from meshswarm.control.scheduling.loads import Load, load_of
from meshswarm.control.services.replica_counts import Replicas, replicas_of
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.ids import ServiceId
from meshswarm.model.alert import Alert
from meshswarm.model.job import Job, Run
from meshswarm.model.node import Node
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Service
from meshswarm.model.standby_messages import Statuses
from meshswarm.model.task import TaskState
from meshswarm.model.vitals import Requests
from meshswarm.store.lookups.jobs import last_result
from meshswarm.store.view import View


@frozen
class ServiceFacts:
    """A service with the counts of its tasks."""

    row: Service
    replicas: Replicas
    waiting: int
    """The live tasks that do not run yet."""
    restarts: int
    """The sum of the restarts in quick succession that led to the live tasks."""
    rollout: Rollout | None
    run: Run | None


@frozen
class JobFacts:
    """A job with its kept runs, and the last one that has a result."""

    row: Job
    runs: list[Run]
    result: Run | None


class Facts:
    """A manager's `status` and its view at one instant. Each part is computed when it is needed."""

    def __init__(self, cluster: str, status: Mapping[str, Any], view: View, now_ms: int) -> None:
        self.cluster = cluster
        self.status = status
        self.view = view
        self.now_ms = now_ms
        self.copies: Statuses = {}
        """The answers of the standbys."""
        self.requests: Mapping[ServiceId, Requests] = {}

    @cached_property
    def nodes(self) -> list[tuple[Node, Load]]:
        """The nodes by name, each with its load."""
        return [(node, load_of(self.view, node.id)) for node in self.view.sorted_nodes()]

    @cached_property
    def services(self) -> list[ServiceFacts]:
        """The services by name. The runs of jobs are left out: each has a new name."""
        runs = self.view.runs
        rows = self.view.sorted_services()
        return [self._service(row) for row in rows if row.id not in runs or not runs[row.id].job_id]

    @cached_property
    def jobs(self) -> list[JobFacts]:
        """The jobs by name."""
        view = self.view
        return [JobFacts(j, view.runs_of(j.id), last_result(view, j)) for j in view.sorted_jobs()]

    @cached_property
    def task_states(self) -> Counter[TaskState]:
        """The number of tasks in each state."""
        return Counter(task.status.state for task in self.view.tasks.values())

    @cached_property
    def alerts(self) -> list[Alert]:
        """The alerts that fire, with or without a cause."""
        return firing(self.view, self.now_ms)

    def _service(self, row: Service) -> ServiceFacts:
        view = self.view
        tasks = (view.tasks[task_id] for task_id in view.tasks_by_service.get(row.id, ()))
        live = [task for task in tasks if task.is_live]
        return ServiceFacts(
            row,
            replicas_of(view, row, live),
            waiting=sum(task.status.state < TaskState.RUNNING for task in live),
            restarts=sum(task.attempt for task in live),
            rollout=view.rollouts.get(row.id),
            run=view.runs.get(row.id),
        )
