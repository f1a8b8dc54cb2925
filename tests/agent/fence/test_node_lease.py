"""The time for an announced restart: the fence has it until the next process registers."""

from pathlib import Path

import pytest

from meshswarm.agent.fence.node_lease import NodeLease
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.saved.state_file import ContactFile
from meshswarm.errors import Unavailable
from meshswarm.model.task import TaskState
from tests.agent.assignments import assignment, full
from tests.agent.fence.test_renewals import LEASED, T1, Notes
from tests.agent.fence.test_renewals import running as running_record
from tests.agent.probes.probing import running


async def test_a_process_registers_only_after_the_deadlines_are_short_again(tmp_path: Path) -> None:
    fence, file = Notes(running_record()), tmp_path / "contact"

    def process_at(now_ms: int) -> NodeLease:
        made = NodeLease(file, lambda: now_ms, Calls("contact", 1))
        made.renewals(fence, rig.supervisor, lambda task_id: None)
        return made

    async with running(tmp_path / "agent") as rig:
        rig.supervisor.assign(full(assignment(runs=LEASED)))
        await rig.until(lambda: any(status.state is TaskState.RUNNING for status in rig.said))
        first = process_at(1_000)
        first.lease.extended(60_000)
        await first.extended()
        assert (71_000, 61_000) == (fence.held[T1].until_ms, ContactFile(file).load())

        second = process_at(5_000)
        second.lease.registering(5_000)
        fence.is_broken = True
        with pytest.raises(Unavailable, match="watchdog"):
            await second.before_registering()
        fence.is_broken = False
        await second.before_registering()
        assert (15_000, 5_000) == (fence.held[T1].until_ms, ContactFile(file).load())
