"""When an image is pulled: `pull_policy`, over a fake engine's socket."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from meshswarm.model.task import Reason, TaskState
from tests.agent.assignments import upsert
from tests.agent.engine_node import T2, Node, docker_task, wanted
from tests.compose.loading import in_service, loaded
from tests.support.fake_engine import FakeEngine

PULL = "POST /images/create"
FAR = "far/away:1"


@pytest.mark.parametrize(
    ("policy", "age_hours", "pulls"),
    [
        ("missing", 1_000, 0),
        ("never", 1_000, 0),
        ("build", 1_000, 0),
        ("always", 0, 1),
        ("daily", 23, 0),
        ("daily", 25, 1),
        ("weekly", 25, 0),
        ("weekly", 169, 1),
        ("every_43200s", 11, 0),
        ("every_43200s", 13, 1),
    ],
)
async def test_a_present_image_is_pulled_when_its_policy_says_so(
    engine: FakeEngine, tmp_path: Path, policy: str, age_hours: int, pulls: int
) -> None:
    engine.tagged_at = (datetime.now(UTC) - timedelta(hours=age_hours)).isoformat()
    runs = docker_task(pull_policy=policy)
    async with Node(engine, tmp_path).running(wanted(runs=runs)) as node:
        await node.says(TaskState.RUNNING)
    assert pulls == engine.count(PULL)


async def test_a_pull_counts_until_the_image_is_too_old_again(
    engine: FakeEngine, tmp_path: Path
) -> None:
    """The engine keeps an image's old time if the registry has nothing newer."""
    runs = docker_task(pull_policy="daily")
    async with Node(engine, tmp_path).running(wanted(runs=runs)) as node:
        await node.says(TaskState.RUNNING)
        node.supervisor.assign(upsert(wanted("t2", runs=runs)))
        await node.says(TaskState.RUNNING, task_id=T2)
    assert 1 == engine.count(PULL)


@pytest.mark.parametrize(
    ("policy", "hint"),
    [("never", "`pull_policy` is never"), ("build", "the Compose file only builds it")],
)
async def test_a_missing_image_that_is_not_to_be_pulled_is_refused(
    engine: FakeEngine, tmp_path: Path, policy: str, hint: str
) -> None:
    runs = docker_task(image=FAR, pull_policy=policy)
    async with Node(engine, tmp_path).running(wanted(runs=runs)) as node:
        status = await node.says(TaskState.REJECTED, Reason.IMAGE_NOT_FOUND)
    assert f"image {FAR} is not on this node, and " in status.message
    assert hint in status.message
    assert 0 == engine.count(PULL)


async def test_a_registry_that_fails_stops_only_what_must_have_the_newest_image(
    engine: FakeEngine, tmp_path: Path
) -> None:
    engine.pull = lambda image: [{"error": "unexpected EOF"}]
    always = wanted(runs=docker_task(pull_policy="always"))
    daily = wanted("t2", runs=docker_task(pull_policy="daily"))
    async with Node(engine, tmp_path).running(always, daily) as node:
        refused = await node.says(TaskState.REJECTED, Reason.PULL_FAILED)
        runs = await node.says(TaskState.RUNNING, task_id=T2)
    why = "image image:1 cannot be pulled: unexpected EOF"
    assert why == refused.message
    assert f"it runs with an older image: {why}" == runs.message


def test_an_image_that_the_file_only_builds_has_a_policy_of_its_own() -> None:
    services = (
        "{web: {build: .}, db: {build: ., image: db}, all: {image: x, pull_policy: every_12h}}"
    )
    stack = loaded(f"services: {services}").spec
    found = {service.name: service.task.pull_policy for service in stack.services}
    assert {"p_web": "build", "p_db": "missing", "p_all": "every_43200s"} == found


@pytest.mark.parametrize(
    ("body", "policy", "warning"),
    [
        ("pull_policy: refresh\npull_refresh_after: 3d", "every_259200s", ""),
        ("pull_policy: refresh", "missing", "say how old it may be"),
        ("pull_refresh_after: 3d", "missing", "has no effect without `pull_policy: refresh`"),
    ],
)
def test_an_image_is_refreshed_after_a_while(body: str, policy: str, warning: str) -> None:
    found = loaded(in_service(body))
    (service,) = found.spec.services
    assert policy == service.task.pull_policy
    assert warning in "".join(found.warnings)
    assert bool(warning) == bool(found.warnings)
