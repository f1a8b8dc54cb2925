"""The node of this host is asked to leave through a file in its data directory."""

import asyncio
import os

import pytest

from meshswarm.errors import Conflict, NotFound, WaitTimedOut
from meshswarm.node import leave_request
from meshswarm.node.leave_request import REQUEST, LeaveRequests, ask_to_leave
from tests.support.managers import until


@pytest.fixture
def data_dir(tmp_path, monkeypatch):
    """The data directory of a node that this process runs."""
    monkeypatch.setattr(leave_request, "LOOK_S", 0.01)
    (tmp_path / "lock").write_text(f"{os.getpid()}\n")
    return tmp_path


async def asked(data_dir, leave, timeout_s=10.0):
    """Ask a node that leaves with `leave`."""
    async with asyncio.TaskGroup() as group:
        (data_dir / REQUEST).touch()  # the node takes this one away when it starts
        node = group.create_task(LeaveRequests(data_dir, leave).run(), name="node")
        await until(lambda: not (data_dir / REQUEST).exists())
        try:
            return await asyncio.to_thread(ask_to_leave, data_dir, "n1", timeout_s, wait=True)
        finally:
            node.cancel()


async def test_a_node_leaves_and_the_command_waits_for_its_end(data_dir):
    async def leave():
        (data_dir / "lock").unlink()

    await asked(data_dir, leave)
    assert [] == list(data_dir.iterdir())


async def test_the_command_does_not_wait_for_a_node_that_a_volume_keeps(data_dir):
    async def leave():
        return ["n1 stays"]

    assert ["n1 stays"] == await asked(data_dir, leave)


async def test_the_refusal_of_the_cluster_reaches_the_command(data_dir):
    async def leave():
        raise Conflict("n1 is the only manager", hint="meshswarm node promote NODE")

    with pytest.raises(ExceptionGroup) as caught:
        await asked(data_dir, leave)
    assert caught.group_contains(Conflict, match="n1 is the only manager")


async def test_a_request_from_before_the_start_of_the_node_does_not_count(data_dir):
    left = []

    async def leave():
        left.append("left")
        (data_dir / "lock").unlink()

    await asked(data_dir, leave)  # after an old request
    assert ["left"] == left


def test_a_node_that_does_not_run_cannot_be_asked(tmp_path):
    with pytest.raises(NotFound, match="n1 does not run"):
        ask_to_leave(tmp_path, "n1", 1.0, wait=True)


async def test_the_wait_for_the_end_has_a_limit(data_dir):
    async def leave():
        """The node moves its tasks."""

    with pytest.raises(ExceptionGroup) as caught:
        await asked(data_dir, leave, 0.5)
    assert caught.group_contains(WaitTimedOut, match="n1 has not left after 0.5 s")
