"""A wait says which revision a slot runs until its turn comes."""

from meshswarm.actions.waiting.slots import WaitGoal, progress
from meshswarm.model.task import TaskState
from meshswarm.store.commands import RestartService
from meshswarm.store.view import View
from tests.support.fake_cluster import cluster_of, stack, then, with_stack, with_task

WEB = "shop_web"


def shop() -> View:
    return with_stack(cluster_of("n1", "n2"), stack("shop", web=1))


def revised(view: View) -> View:
    return then(view, RestartService(service_id=view.find_service(WEB).id))


def first_line(view: View) -> str:
    return str(progress(view, WaitGoal(whole=frozenset({WEB})))[0])


def test_the_running_task_is_named_and_not_a_later_one_that_was_rejected() -> None:
    view = revised(with_task(shop(), WEB, 1, "n2", TaskState.RUNNING))
    view = revised(with_task(view, WEB, 1, "n1", TaskState.REJECTED))
    assert first_line(view) == f"{WEB}.1 runs the replaced version on n2: its turn comes later"


def test_a_rejected_task_is_not_said_to_have_run() -> None:
    view = revised(with_task(shop(), WEB, 1, "n1", TaskState.REJECTED))
    assert (
        first_line(view)
        == f"{WEB}.1 could not start the replaced version on n1: its turn comes later"
    )
