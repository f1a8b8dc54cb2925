"""A container that somebody stopped has neither completed nor failed, whatever its exit code."""

import pytest

from meshswarm.agent.runtimes.docker.engine.streams import KEPT_EVENTS, was_stopped
from meshswarm.agent.task_record import Exit
from tests.agent.ground import ended
from tests.docker.ground import DockerGround, started

pytestmark = pytest.mark.docker

POLITE = "trap 'exit 0' TERM; while :; do sleep 0.05; done"
DIES = {"Action": "die", "Actor": {"ID": "a"}}
OTHER = {"Action": "die", "Actor": {"ID": "b"}}


def kill(number: int) -> dict[str, object]:
    return {"Action": "kill", "Actor": {"ID": "a", "Attributes": {"signal": str(number)}}}


@pytest.mark.parametrize("code", [0, 3])
async def test_an_end_by_itself_is_no_stop(ground: DockerGround, code: int) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(f"exit {code}"))
        assert Exit(code=code) == (await ended(runtime)).exit


@pytest.mark.parametrize("code", [0, 3])
async def test_an_end_by_docker_stop_is_one(ground: DockerGround, code: int) -> None:
    async with ground.running() as runtime:
        spec = ground.spec(POLITE.replace("exit 0", f"exit {code}"))
        container = ground.client.containers.get(await started(runtime, spec))
        await ground.until(lambda: "trap" in str(container.top()["Processes"]))
        container.stop()
        assert Exit(code=code, is_stopped=True) == (await ended(runtime)).exit
    async with ground.running() as runtime:  # an agent that did not see the end
        assert Exit(code=code, is_stopped=True) == (await ended(runtime)).exit


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([DIES], False),
        ([kill(15), DIES], True),
        ([kill(1), DIES], False),
        ([kill(28), DIES], True),
        ([kill(15), {"Action": "start", "Actor": {"ID": "a"}}, DIES], False),
        ([OTHER], True),
        ([{"Action": "start", "Actor": {"ID": "a"}}], False),
        ([OTHER] * KEPT_EVENTS, False),
    ],
)
def test_the_events_of_the_engine_tell(events: list[dict[str, object]], expected: bool) -> None:
    assert expected == was_stopped(events, "a", "WINCH")
