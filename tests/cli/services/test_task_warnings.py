"""Warnings of `deploy` and `why` about tasks that run, but not quite as requested."""

from meshswarm.model.task import Reason, TaskState
from meshswarm.reports.explain.replicas import warnings_of
from meshswarm.store.commands import PutService
from tests.support.fake_cluster import cluster_of, service, then, with_task

DISCARDED = "Your kernel does not support memory limit capabilities. Limitation discarded."


def test_what_engines_discard_is_told_once_with_the_nodes() -> None:
    view = then(cluster_of("n1", "n2"), PutService(spec=service("web", 3)))
    for slot, node in enumerate(("n1", "n2", "n2"), start=1):
        view = with_task(view, "web", slot, node, TaskState.RUNNING, message=DISCARDED)
    assert [f"web on n1, n2: {DISCARDED}"] == warnings_of(view, view.find_service("web"))


def test_tasks_that_are_well_or_unwell_are_no_warning() -> None:
    view = then(cluster_of("n1"), PutService(spec=service("web", 2)))
    view = with_task(view, "web", 1, "n1", TaskState.RUNNING)
    unwell = {"reason": Reason.UNHEALTHY, "message": "its health check failed"}
    view = with_task(view, "web", 2, "n1", TaskState.RUNNING, **unwell)
    assert [] == warnings_of(view, view.find_service("web"))
