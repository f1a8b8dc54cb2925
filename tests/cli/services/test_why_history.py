"""`why` counts the ended tasks of a slot by the way in which they ended."""

from meshswarm.cli.services.why import in_lines
from meshswarm.model.task import TaskState
from meshswarm.reports.why import why
from tests.support.builders import NOW_MS, node, service, task, view

N1, WEB = node("n1"), service("web")


def history(failures: int, *states: TaskState) -> list[str]:
    """Return how `why` begins each line, if tasks in these states are the last of the failures."""
    tasks = [
        task(WEB, 1, N1, state, id=f"t{attempt}", attempt=attempt, message=state.label)
        for attempt, state in enumerate(states, failures - len(states))
    ]
    lines = in_lines(why(view([N1], [WEB], tasks), WEB, NOW_MS), NOW_MS, {})
    return [line.split("before: ")[1].split(" on n1")[0] for line in lines if "before: " in line]


def test_failures_of_other_kinds_are_not_counted_for_the_last_task() -> None:
    rejected, failed = TaskState.REJECTED, TaskState.FAILED
    said = history(6, rejected, rejected, failed, TaskState.SHUTDOWN)
    assert said == ["shutdown", "failed", "rejected 2 times, last"]
    assert history(3, rejected, rejected, failed) == ["failed", "rejected 2 times, last"]


def test_tasks_that_are_no_longer_kept_count_only_as_failures() -> None:
    assert history(7, *[TaskState.FAILED] * 5) == ["failed 7 times, last"]
    assert history(7, *[TaskState.REJECTED] * 5) == ["rejected at least 5 times, last"]
