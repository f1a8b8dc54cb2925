"""Containers in a real engine: the contract, and what only an engine promises."""

import asyncio
import gc
import socket
import warnings
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import docker
import pytest

from meshswarm.agent.runtimes.docker.runtime import MAX_STREAMS
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.runtimes.subprocesses import TIMED_OUT
from meshswarm.agent.task_record import HeldState
from meshswarm.ids import TaskId
from meshswarm.model.network import Port
from meshswarm.model.resources import Resources
from meshswarm.model.service import HealthCheck
from meshswarm.model.task import Health, Reason
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import NODE, assignment
from tests.agent.ground import SLEEP, T1, ended, until
from tests.agent.runtimes.runtime_contract import RealRuntimeContract
from tests.docker.ground import HOST, SERVICE, DockerGround, refusal, started
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker


@pytest.fixture
def _collected() -> Iterator[None]:
    """The SDK leaves a socket that it cannot connect to the collector, which warns."""
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()


class TestDockerRuntime(RealRuntimeContract):
    pass


async def test_a_container_has_our_name_and_labels(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        made = ground.spec(SLEEP, labels={"role": "test"})
        container = ground.client.containers.get(await started(runtime, made))
        assert f"demo_{SERVICE}.1.t1" == container.name
        assert {
            "role": "test",
            "io.meshswarm.cluster": ground.cluster,
            "io.meshswarm.node": NODE,
            "io.meshswarm.service": f"demo_{SERVICE}",
            "io.meshswarm.service_id": SERVICE,
            "io.meshswarm.task": "t1",
            "io.meshswarm.slot": "1",
            "io.meshswarm.revision": "1",
            "io.meshswarm.fencing": "1.1",
            "com.docker.swarm.node.id": NODE,
            "com.docker.swarm.service.id": SERVICE,
            "com.docker.swarm.service.name": f"demo_{SERVICE}",
            "com.docker.swarm.task": "",
            "com.docker.swarm.task.id": "t1",
            "com.docker.swarm.task.name": container.name,
        } == container.labels


async def test_nothing_without_our_labels_is_seen(ground: DockerGround) -> None:
    other = DockerGround()
    try:
        async with other.running() as runtime:
            await runtime.prepare(assignment("t9", runs=other.spec(SLEEP)))
            async with ground.running() as mine:
                assert () == mine.board.all()
    finally:
        other.close()


async def test_a_foreign_container_of_the_same_name_is_left_alone(ground: DockerGround) -> None:
    foreign = ground.client.containers.create(IMAGE, ["true"], name="demo_web.1.foreign")
    try:
        async with ground.running() as runtime:
            with pytest.raises(RuntimeFailure, match="not ours") as failure:
                await runtime.prepare(assignment("foreign", runs=ground.spec(SLEEP)))
            assert Reason.CREATE_FAILED is failure.value.reason
            assert () == runtime.board.all()
        foreign.reload()
    finally:
        foreign.remove()


async def test_a_container_that_somebody_kills_or_removes_is_noticed(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        container = ground.client.containers.get(await started(runtime, ground.spec(SLEEP)))
        container.kill()
        end = await ended(runtime)
        assert end.exit is not None
        assert "SIGKILL" == end.exit.signal_name
        container.remove()
        await until(runtime, T1, lambda held: held is None)


async def test_a_container_that_somebody_starts_again_is_refused_or_noticed(
    ground: DockerGround,
) -> None:
    """Until the agent has seen the end, the engine still starts what was killed."""
    async with ground.running() as runtime:
        container = ground.client.containers.get(await started(runtime, ground.spec(SLEEP)))
        container.kill()
        await ended(runtime)
        try:
            container.start()
        except docker.errors.APIError as refusal:
            if "may-start" not in str(refusal):
                raise
        else:
            await until(runtime, T1, lambda h: h is not None and h.state is HeldState.RUNNING)


async def test_the_engine_refuses_to_start_what_was_stopped(ground: DockerGround) -> None:
    """And `docker cp` still finds what an ended container has left."""
    async with ground.running() as runtime:
        runs = ground.spec(f"echo left >/tmp/file; {SLEEP}")
        container = ground.client.containers.get(await started(runtime, runs))
        await runtime.stop(T1, kill=True)
        await ended(runtime)
        for verb in (container.start, container.restart):
            with pytest.raises(docker.errors.APIError, match="may-start"):
                verb()
        pieces, _ = container.get_archive("/tmp/file")
        assert b"left" in b"".join(pieces)


async def test_running_out_of_memory_is_said(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        hungry = "x=$(head -c 60000000 /dev/zero | tr '\\0' x); echo ${#x}"
        limits = Resources(memory_bytes=16 << 20, pids=20, nano_cpus=500_000_000)
        container = await started(runtime, ground.spec(hungry, limits=limits))
        end = await ended(runtime)
        assert end.exit is not None
        assert end.exit.out_of_memory
        host = ground.client.api.inspect_container(container)["HostConfig"]
        assert (16 << 20, 20, 500_000_000) == (host["Memory"], host["PidsLimit"], host["NanoCpus"])
        assert "no" == host["RestartPolicy"]["Name"]
        assert {"max-size": str(1 << 20), "max-file": "2"} == host["LogConfig"]["Config"]


async def test_ports_are_published_and_said(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        ports = (Port(target=80, host_ip="127.0.0.1"),)
        await runtime.prepare(assignment(runs=ground.spec(SLEEP, ports=ports)))
        held = await runtime.start(T1)
        (published,) = held.published
        assert published.startswith("127.0.0.1:")
        assert published.endswith("->80/tcp")


async def test_a_taken_port_is_named(ground: DockerGround) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ports = (Port(target=80, published=port, host_ip="127.0.0.1"),)
        failure = await refusal(ground, ground.spec(SLEEP, ports=ports))
    assert Reason.PORT_IN_USE is failure.reason
    assert str(port) in failure.message


async def test_a_port_that_another_container_has_is_named(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        await runtime.prepare(
            assignment(runs=ground.spec(SLEEP, ports=(Port(target=80, host_ip="127.0.0.1"),)))
        )
        port = int((await runtime.start(T1)).published[0].split(":")[1].split("-")[0])
        ports = (Port(target=80, published=port, host_ip="127.0.0.1"),)
        await runtime.prepare(assignment("t2", runs=ground.spec(SLEEP, ports=ports)))
        with pytest.raises(RuntimeFailure) as failure:
            await runtime.start(TaskId("t2"))
        assert Reason.PORT_IN_USE is failure.value.reason


async def test_what_is_mounted_is_there(ground: DockerGround, tmp_path: Path) -> None:
    (tmp_path / "given").write_text("from the host\n")
    volume = f"test_{ground.cluster}"
    mounts = (
        Mount(kind=MountKind.BIND, source=str(tmp_path), target="/bound", read_only=True),
        Mount(kind=MountKind.BIND, source=str(tmp_path / "made"), target="/made"),
        Mount(kind=MountKind.BIND, source=str(tmp_path), target="/strict", create_host_path=False),
        Mount(
            kind=MountKind.VOLUME,
            source=volume,
            target="/kept",
            labels={"test": ground.cluster},
            driver_options={"type": "tmpfs", "device": "tmpfs", "o": "size=1m"},
        ),
        Mount(kind=MountKind.VOLUME, target="/anonymous"),
        Mount(kind=MountKind.TMPFS, target="/quick", size_bytes=1 << 20, mode=0o1777),
    )
    shell = (
        "cat /bound/given /strict/given; touch /made/x /kept/x /anonymous/x /quick/x && echo all"
    )
    async with ground.running() as runtime:
        container = await started(runtime, ground.spec(shell, mounts=mounts))
        end = await ended(runtime)
        assert end.exit is not None
        assert 0 == end.exit.code
        assert (tmp_path / "made" / "x").exists()
        found = ground.client.volumes.get(volume)
        for_prune = {"io.meshswarm.cluster": ground.cluster, "io.meshswarm.node": "node-a"}
        assert {"test": ground.cluster} | for_prune == found.attrs["Labels"]
        assert "size=1m" == found.attrs["Options"]["o"]
        points = ground.client.api.inspect_container(container)["Mounts"]
        (anonymous,) = (p["Name"] for p in points if p["Destination"] == "/anonymous")
        await runtime.remove(T1)
        await ground.until(lambda: [volume] == ground.volumes())
        names = {v.name for v in ground.client.volumes.list()}
        assert volume in names
        assert anonymous not in names


@pytest.mark.parametrize("label", [None, "z"])
async def test_a_path_that_is_not_there_is_named(ground: DockerGround, label: str | None) -> None:
    path = f"/no/such/{ground.cluster}"
    mount = Mount(
        kind=MountKind.BIND, source=path, target="/x", create_host_path=False, selinux=label
    )
    failure = await refusal(ground, ground.spec(SLEEP, mounts=(mount,)))
    assert Reason.MOUNT_FAILED is failure.reason
    assert f"there is no {path} on node {NODE}: " in failure.message
    assert "`configs:`" in failure.message
    assert not await asyncio.to_thread(Path(path).exists)


async def test_an_external_volume_must_exist(ground: DockerGround) -> None:
    mount = Mount(kind=MountKind.VOLUME, source="no-such-volume", target="/x", external=True)
    failure = await refusal(ground, ground.spec(SLEEP, mounts=(mount,)))
    assert Reason.MOUNT_FAILED is failure.reason
    assert "no-such-volume" in failure.message


@pytest.mark.slow  # the engine looks for the plugin for 15 s
async def test_an_unknown_volume_driver_is_named(ground: DockerGround) -> None:
    mount = Mount(kind=MountKind.VOLUME, source="v", target="/x", driver="no-such-driver")
    failure = await refusal(ground, ground.spec(SLEEP, mounts=(mount,)))
    assert Reason.MOUNT_FAILED is failure.reason


async def test_an_unknown_user_is_named(ground: DockerGround) -> None:
    failure = await refusal(ground, ground.spec(SLEEP, user="no-such-user"))
    assert Reason.START_FAILED is failure.reason
    assert "no-such-user" in failure.message


async def test_user_directory_and_signal_reach_the_container(ground: DockerGround) -> None:
    runs = ground.spec(
        'trap "exit 7" USR1; echo "$(id -u) $(pwd) $(hostname) $(ls /dev/own)"; '
        "while :; do sleep 0.05; done",
        user="65534",
        working_dir="/tmp",
        options={
            "hostname": "web-{{.Task.Slot}}",
            "devices": [{"source": "/dev/null", "target": "/dev/own", "permissions": "rwm"}],
        },
        stop_signal="SIGUSR1",
        stop_grace_period_s=2.5,
    )
    async with ground.running() as runtime:
        await started(runtime, runs)
        async for lines in runtime.logs(T1, follow=True, tail=None, since_ms=0):
            assert "65534 /tmp web-1 /dev/own" == lines[0].text
            assert lines[0].at_ms is not None
            break
        await runtime.stop(T1, kill=False)
        end = await ended(runtime)
        assert end.exit is not None
        assert 7 == end.exit.code
        assert 3.0 == end.grace_s


async def test_the_entrypoint_takes_the_command_as_arguments(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.made(entrypoint=("/bin/echo", "said"), command=("so",)))
        await ended(runtime)
        lines = [g async for g in runtime.logs(T1, follow=False, tail=None, since_ms=0)]
        assert "said so" == lines[0][0].text


async def test_health_comes_from_the_engine(ground: DockerGround) -> None:
    check = HealthCheck(
        test=("CMD", "/bin/sh", "-c", "echo not yet; exit 3"), interval_s=0.5, retries=2
    )
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, healthcheck=check))
        unwell = await until(
            runtime, T1, lambda held: held is not None and held.health is Health.UNHEALTHY
        )
        assert unwell is not None
        assert "not yet" == unwell.health_message


@pytest.mark.usefixtures("_collected")
@pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")
async def test_a_silent_engine_is_unavailable_and_found_again(tmp_path: Path) -> None:
    ground = DockerGround(host=f"unix://{tmp_path}/engine.sock")
    try:
        silent = ground.runtime()
        for attempt in (silent.version(), silent.refresh()):
            with pytest.raises(RuntimeFailure) as failure:
                await attempt
            assert Reason.RUNTIME_UNAVAILABLE is failure.value.reason
        assert (
            "the Docker engine does not answer: No such file or directory" == silent.board.silence
        )
        async with _engine_behind(tmp_path / "engine.sock"), ground.running() as runtime:
            container = await started(runtime, ground.spec(SLEEP))
        async with asyncio.TaskGroup() as group:
            second = ground.runtime()
            watching = group.create_task(second.run(), name="runtime")
            async with _engine_behind(tmp_path / "engine.sock"):
                held = await until(second, T1, lambda held: held is not None)
                assert held is not None
                assert container == held.runtime_id
            ground.client.containers.get(container).kill()
            async with _engine_behind(tmp_path / "engine.sock"):
                await ended(second)
            watching.cancel()
    finally:
        ground.close()


@asynccontextmanager
async def _engine_behind(path: Path) -> AsyncIterator[None]:
    """The real engine behind a socket that can go away with all its connections."""
    writers: set[asyncio.StreamWriter] = set()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
        except OSError:
            pass
        finally:
            writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        engine_reader, engine_writer = await asyncio.open_unix_connection(HOST[7:])
        writers.update((writer, engine_writer))
        async with asyncio.TaskGroup() as group:
            group.create_task(copy(reader, engine_writer), name="to engine")
            group.create_task(copy(engine_reader, writer), name="from engine")

    server = await asyncio.start_unix_server(serve, path)
    try:
        yield
    finally:
        server.close()
        await asyncio.to_thread(path.unlink, missing_ok=True)  # Python 3.13 has removed it
        for writer in writers:
            writer.transport.abort()


async def test_commands_that_hang_are_ended_and_hold_up_no_other(ground: DockerGround) -> None:
    """A probe that hangs is its own task's trouble, however often it is tried."""
    async with ground.running() as runtime:
        await runtime.prepare(assignment("t1", runs=ground.spec(SLEEP)))
        await runtime.start(T1)
        for _ in range(2):
            async with asyncio.TaskGroup() as group:
                hanging = [
                    # A busy engine may need over a second to start them all.
                    group.create_task(runtime.execute(T1, ("sleep", "4711"), 5.0))
                    for _ in range(MAX_STREAMS)
                ]
            assert {TIMED_OUT} == {call.result().code for call in hanging}
        assert 0 == (await runtime.execute(T1, ("true",), 10.0)).code
        listed = await runtime.execute(T1, ("ps",), 10.0)
        assert "4711" not in listed.output
