"""The containers of `meshswarm run`, in a real engine."""

import pytest

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.network import Port
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.volume import Mount, MountKind
from tests.agent.ground import SLEEP, T1, ended, read_of
from tests.docker.ground import started

pytestmark = pytest.mark.docker


def shell(text):
    return PipeRequest(kind=PipeKind.ONE_OFF, argv=("/bin/sh", "-c", text))


def one_offs(ground):
    labels = [f"io.meshswarm.cluster={ground.cluster}", "io.meshswarm.one_off"]
    return ground.client.api.containers(all=True, filters={"label": labels})


async def test_a_one_off_has_no_ports_and_lives_as_long_as_its_pipe(ground):
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, ports=(Port(target=80, host_ip="127.0.0.1"),)))
        async with runtime.pipe(T1, shell(SLEEP)):
            await runtime.stop(T1, kill=True)
            await ended(runtime)
            await runtime.one_offs.sweep()
            assert [("running", [])] == [(off["State"], off["Ports"]) for off in one_offs(ground)]
        assert [] == one_offs(ground)
        async with runtime.pipe(T1, shell(SLEEP)), ground.running() as successor:
            await successor.one_offs.sweep()
            assert [] == one_offs(ground)


@pytest.mark.parametrize("stop_after_s", [None, 60.0])
async def test_a_one_off_that_can_write_a_volume_never_outlives_the_task(ground, stop_after_s):
    mounts = (Mount(kind=MountKind.VOLUME, target="/data"),)
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, mounts=mounts, stop_after_s=stop_after_s))
        with pytest.raises(RuntimeFailure, match="must not run twice"):
            await runtime.pipe(T1, PipeRequest(kind=PipeKind.ONE_OFF)).__aenter__()
        async with runtime.pipe(T1, shell(f"echo kept > /data/a; echo; {SLEEP}")) as pipe:
            await read_of(pipe, 1)
            assert "kept\n" == (await runtime.execute(T1, ("cat", "/data/a"), 30)).output
            await runtime.stop(T1, kill=True)
            await read_of(pipe)
            assert 137 == await pipe.end()
        await ended(runtime)
        assert 1 == len(ground.volumes())
        with pytest.raises(RuntimeFailure, match="needs a running task"):
            await runtime.pipe(T1, shell("true")).__aenter__()


async def test_a_forwarded_port_may_listen_on_the_containers_loopback_only(ground):
    serve = f"echo hello > /tmp/index.html; httpd -p 127.0.0.1:81 -h /tmp; touch /tmp/up; {SLEEP}"
    async with ground.running() as runtime:
        await started(runtime, ground.spec(serve))
        await runtime.execute(T1, ("sh", "-c", "until [ -e /tmp/up ]; do sleep 0.1; done"), 30)
        async with runtime.pipe(T1, PipeRequest(kind=PipeKind.CONNECT, port=81)) as pipe:
            pipe.put(b"GET / HTTP/1.0\r\n\r\n")
            assert (await read_of(pipe))["stdout"].endswith(b"hello\n")
