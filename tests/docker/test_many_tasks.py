"""The runtime remembers nothing of a task that it has removed."""

import pytest

from meshswarm.agent.task_record import HeldState
from meshswarm.ids import TaskId
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment
from tests.agent.ground import SLEEP
from tests.docker.ground import SERVICE
from tests.support.growth import grown, items_in

pytestmark = pytest.mark.docker


async def test_no_container_of_the_runtime_grows_with_its_tasks(ground):
    runs, counts = ground.spec(SLEEP, mounts=(Mount(kind=MountKind.VOLUME, target="/data"),)), []
    async with ground.running() as runtime:
        for number in range(4):
            task_id = TaskId(f"t{number}")
            await runtime.prepare(assignment(task_id, runs=runs, service=f"{SERVICE}-{number}"))
            await runtime.start(task_id)
            await runtime.stop(task_id, kill=True)
            await ground.until(lambda: runtime.board.all()[0].state is HeldState.EXITED)
            await runtime.remove(task_id)
            counts.append(items_in(runtime))
    assert {} == grown(counts[0], counts[-1], by=3)
