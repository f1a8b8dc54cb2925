"""A container without a check starts until it listens on the ports of its routes."""

import asyncio
import os
import socket
from ipaddress import ip_address
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent import statuses
from meshswarm.agent.probes.runner import ProbeRunner
from meshswarm.agent.probes.verdicts import listeners_of, listening
from meshswarm.agent.task_record import Held, HeldState, Probed, TaskRecord
from meshswarm.model.probe import Probe, Probes, TcpCheck
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Health, Reason, TaskState, TaskStatus
from tests.agent.assignments import assignment, spec
from tests.support.patience import PATIENCE_S


def started(*ports, runs=None, **changes):
    """A record whose container is this process."""
    told = evolve(assignment(runs=runs), route_ports=ports)
    task = told.task
    held = Held(
        task_id=task.id,
        service_id=task.service_id,
        slot=1,
        fencing=task.fencing,
        runtime=RuntimeKind.DOCKER,
        pid=os.getpid(),
        state=HeldState.RUNNING,
    )
    return TaskRecord(task_id=task.id, assignment=told, held=evolve(held, **changes))


def reported(record):
    return evolve(record, status=statuses.running(record, record.held, 0))


def seeing(record, *sockets):
    found = [(ip_address(address), port) for address, port in sockets]
    return reported(evolve(record, probed=Probed(readiness=listening(record.awaited_ports, found))))


@pytest.mark.parametrize(
    ("sockets", "message"),
    [
        ([("127.0.0.11", 40_000)], "it does not listen on port 80 of its route"),
        (
            [("::", 8080), ("0.0.0.0", 22)],
            "it does not listen on port 80 of its route, only on 22, 8080",
        ),
        (
            [("127.0.0.1", 8000)],
            "it does not listen on port 80 of its route, only on 127.0.0.1:8000",
        ),
        (
            [("127.0.0.1", 80)],
            "it listens on port 80 only at 127.0.0.1, but its route needs 0.0.0.0",
        ),
    ],
)
def test_a_closed_port_is_named_with_what_the_task_does_listen_on(sockets, message):
    status = seeing(started(80), *sockets).status
    assert (status.health, status.reason) == (Health.STARTING, Reason.NOT_READY)
    assert status.message == message


def test_a_task_with_two_routes_is_a_last_resort_with_one_port_and_ready_with_both():
    half = seeing(reported(started(80, 81)), ("0.0.0.0", 80))
    assert (half.status.health, half.status.reason) == (Health.STARTING, Reason.NONE)
    assert "port 81" in half.status.message
    assert (81,) == half.status.closed_ports
    whole = seeing(half, ("0.0.0.0", 80), ("::", 81))
    assert (whole.status.health, whole.status.message) == (Health.NONE, "")
    assert ((), ()) == (whole.awaited_ports, whole.status.closed_ports)


def test_a_check_of_the_image_or_a_probe_decides_alone():
    assert reported(started(80, health=Health.HEALTHY)).status.health is Health.HEALTHY
    probes = Probes(readiness=Probe(check=TcpCheck(port=9)))
    assert not started(80, runs=spec(probes=probes)).awaited_ports


def test_a_task_that_ran_before_the_upgrade_or_shows_no_sockets_is_ready():
    earlier = evolve(started(80), status=TaskStatus(state=TaskState.RUNNING))
    assert reported(earlier).status.health is Health.NONE
    assert reported(started(80, pid=0)).status.health is Health.NONE


def test_the_process_of_another_container_is_not_read():
    assert listeners_of(Path("/proc/self"), "f" * 64) is None


async def test_the_prober_reports_when_the_port_opens():
    said = asyncio.Queue()
    prober = ProbeRunner({}, lambda _, probed: said.put_nowait(probed))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(prober.run(), name="prober")
        with socket.socket() as server:
            server.bind(("127.0.0.1", 0))
            record = reported(started(server.getsockname()[1]))
            prober.look(record)
            async with asyncio.timeout(PATIENCE_S):
                assert "does not listen" in (await said.get()).readiness.message
                server.listen()
                while "only at 127.0.0.1" not in (await said.get()).readiness.message:
                    pass
                prober.look(evolve(started(80, runtime_id="f" * 64), task_id="foreign"))
                while await said.get() != Probed():
                    pass
        running.cancel()
