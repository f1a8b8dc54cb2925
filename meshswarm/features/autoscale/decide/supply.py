"""Count what an autoscaled service has at present."""

from attrs import frozen

from meshswarm.control.services.replica_counts import is_cut_off
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.store.view import View


@frozen(kw_only=True)
class Supply:
    """The replicas of a service, by what they do."""

    replicas: int
    """How many the service should have."""
    serving: int
    unplaced: int = 0
    """How many wait for a node."""
    is_rolling_out: bool = False

    @property
    def starting(self) -> int:
        """Return how many replicas neither serve nor wait for a node."""
        return max(0, self.replicas - self.serving - self.unplaced)


def serving_tasks(view: View, service: Service) -> list[Task]:
    """Return the tasks that take load: live, healthy, and on a node that is not down."""
    return [
        task
        for task in view.tasks_of(service.id)
        if task.is_live and task.is_healthy and not is_cut_off(view, task)
    ]


def supply_of(view: View, service: Service) -> Supply:
    """Return the supply of a service."""
    rollout = view.rollouts.get(service.id)
    return Supply(
        replicas=service.spec.replicas,
        serving=len(serving_tasks(view, service)),
        unplaced=len(view.unplaced.get(service.id, ())),
        is_rolling_out=rollout is not None and rollout.is_under_way,
    )
