"""A plain process learns a free port from a variable."""

import contextlib
from pathlib import Path

import pytest

from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.runtimes.process import host_calls, launch_spec
from meshswarm.agent.runtimes.process.host_calls import FreePorts
from meshswarm.agent.runtimes.process.runtime import kill_all
from meshswarm.model.network import Port, Protocol
from tests.agent.assignments import assignment, spec
from tests.agent.ground import T1
from tests.agent.network.netserving import listening
from tests.agent.runtimes.test_process_runtime import ProcessGround
from tests.support.dev import eventually
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port


async def test_task_probes_and_commands_know_the_port_also_after_a_restart(tmp_path: Path) -> None:
    ground = ProcessGround(tmp_path)
    with listening() as other, contextlib.ExitStack() as ends:
        ends.callback(kill_all, tmp_path)
        target = other.getsockname()[1]
        runs = spec(
            "/bin/sh",
            "-c",
            "echo $PORT; exec sleep 1000",
            ports=(Port(target=target, published=80, is_ingress=True),),
            port_variables={"PORT": target},
            environment={"PORT": "1"},
        )
        async with ground.running() as runtime:
            await runtime.prepare(assignment(runs=runs))
            _, port = probes.address_of(await runtime.start(T1), target)
        assert port in host_calls.PORTS
        eventually(lambda: f"{port}\n" == ground.dir().log("stdout").read_text())
        async with ground.running() as runtime:
            await runtime.refresh()
            assert [(f"0.0.0.0:{port}->{target}/tcp",)] == [
                x.published for x in runtime.board.all()
            ]
            done = await runtime.execute(T1, ["/bin/sh", "-c", "echo $PORT"], PATIENCE_S)
            assert f"{port}\n" == done.output


def test_a_port_is_given_once_on_a_host(monkeypatch: pytest.MonkeyPatch) -> None:
    free, taken = free_port(), free_port()
    monkeypatch.setattr(host_calls, "PORTS", [free, taken])
    runs = spec("true", port_variables={"PORT": 80, "HTTP_PORT": 80})
    with (
        listening(port=taken),
        contextlib.closing(FreePorts()) as one,
        contextlib.closing(FreePorts()) as other,
    ):
        assert {80: free} == one.choose(T1, runs)
        with pytest.raises(RuntimeFailure, match="are taken on this node"):
            other.choose(T1, runs)
        one.release(T1)
        assert {80: free} == other.choose(T1, runs)


def test_a_fixed_port_of_the_host_stays() -> None:
    runs = spec("true", ports=(Port(target=80, published=80),), port_variables={"PORT": 80})
    assert {} == FreePorts().choose(T1, runs)
    launch = launch_spec.launch(assignment(runs=runs), node_name="n1", files=Path())
    assert "80" == launch.environment["PORT"]


def test_each_free_port_is_reported_once_published_or_not() -> None:
    ports = [Port(target=53, published=n, protocol=Protocol.UDP, is_ingress=True) for n in (1, 2)]
    runs = spec("true", ports=tuple(ports), port_variables={"DNS": 53, "ADMIN": 90})
    expected = ("0.0.0.0:61000->53/udp", "0.0.0.0:61001->90/tcp")
    assert expected == launch_spec.published(runs, {53: 61_000, 90: 61_001})
