"""The watchdog and the kernel's fence, on real containers that no agent looks after."""

import asyncio
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.fence import watchdog
from meshswarm.agent.fence.host_fence import HostFence
from meshswarm.agent.fence.interface import Leased
from meshswarm.agent.fence.kernel import KERNEL_SLACK_MS
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.procfs import boot_ms
from meshswarm.ids import TaskId
from meshswarm.model.service import RuntimeKind
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker

T1, T2 = TaskId("t1"), TaskId("t2")
ECHO = "trap 'echo asked' TERM; nc -ll -p 7 -e cat & while :; do wait; done"
LONG_MS = 600_000


def docker(*arguments: str) -> str:
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, check=True)
    return done.stdout.strip()


class Box:
    """A container with an echo server, which ignores its stop signal."""

    def __init__(self, *options: str, shell: str = ECHO) -> None:
        self.id = docker("create", *options, IMAGE, "sh", "-c", shell)

    def said(self, what: str) -> str:
        return docker("inspect", "-f", f"{{{{.{what}}}}}", self.id)

    def runs(self) -> bool:
        return self.said("State.Running") == "true"

    def inside(self, *command: str) -> str:
        """Run a program of the host in the container's network namespace."""
        entered = ["nsenter", "-n", "-t", self.said("State.Pid"), *command]
        return subprocess.run(entered, capture_output=True, text=True, check=True).stdout

    def connect(self) -> socket.socket:
        """Return a connection that ends in the container, from a namespace of its engine."""
        form = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return socket.create_connection((docker("inspect", "-f", form, self.id), 7), 1)

    def answers(self) -> bool:
        try:
            with self.connect() as connection:
                return echoes(connection)
        except OSError:
            return False

    def leased(self, left_ms: int, task_id: TaskId = T1, grace_s: float = 600) -> Leased:
        return Leased(
            task_id=task_id,
            until_ms=boot_ms() + left_ms,
            lease_ms=LONG_MS,
            runtime=RuntimeKind.DOCKER,
            runtime_id=self.id,
            grace_s=grace_s,
        )


def echoes(connection: socket.socket) -> bool:
    try:
        connection.sendall(b"?")
        return connection.recv(1) == b"?"
    except TimeoutError:
        return False


def last_echo_ms(connection: socket.socket, until_ms: int) -> int:
    """Return when the last request was sent that got an answer. Ask until after the deadline."""
    last_ms = 0
    connection.settimeout(max(1, (until_ms - boot_ms()) / 1_000))
    while (asked_ms := boot_ms()) < until_ms + 4 * KERNEL_SLACK_MS and echoes(connection):
        last_ms = asked_ms
        time.sleep(0.02)
    return last_ms


class Fenced:
    """A host's fence with some containers."""

    def __init__(self, folder: Path) -> None:
        self.fence, self.directory = HostFence(folder, "", folder), Directory(folder, "watchdog")
        self.permit = folder / T1
        self.boxes: list[Box] = []

    def create(self, *options: str, shell: str = ECHO) -> Box:
        self.boxes.append(Box(*options, shell=shell))
        return self.boxes[-1]

    def start(self, *options: str) -> Box:
        box = self.create(*options)
        docker("start", box.id)
        return box

    def hold(self, *tasks: Leased, released: tuple[TaskId, ...] = ()) -> dict[TaskId, str]:
        return dict(asyncio.run(self.fence.hold(tasks, released)))

    def signal(self, number: int) -> None:
        noted = self.directory.noted()
        assert noted is not None
        assert procfs.send(noted[0], number)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Fenced]:
    made = Fenced(tmp_path)
    yield made
    made.directory.kill()
    docker("rm", "-f", *(box.id for box in made.boxes))


@pytest.fixture
def box(host: Fenced) -> Box:
    made = host.start()
    eventually(made.answers)
    assert {} == host.hold(made.leased(LONG_MS))
    return made


def has_ended(box: Box) -> Callable[[], bool]:
    return lambda: not box.runs()


def test_the_kernel_alone_stops_traffic_and_a_later_renewal_does_not_count(
    host: Fenced, box: Box
) -> None:
    with box.connect() as connection:
        host.hold(task := box.leased(2_000))
        host.signal(signal.SIGKILL)
        assert last_echo_ms(connection, task.until_ms) <= task.until_ms + KERNEL_SLACK_MS
    assert (False, True) == (box.answers(), box.runs())
    assert "hi" == docker("exec", box.id, "sh", "-c", "(echo hi; sleep 0.3) | nc 127.0.0.1 7")
    host.hold(box.leased(LONG_MS))
    assert (True, False) == (host.fence.has_cut(T1), box.answers())
    host.hold(box.leased(LONG_MS, grace_s=0))
    eventually(has_ended(box))


def test_a_hold_delays_answers_and_new_connections_until_it_is_released(host, box):
    route = box.inside("ip", "-4", "route", "show", "scope", "link").split()
    box.inside("ip", "route", "change", *route, "rto_min", "110s")  # no timer sends the answer
    with box.connect() as connection:
        host.hold(evolve(box.leased(LONG_MS), held_until_ms=boot_ms() + LONG_MS))
        assert not echoes(connection)
        with pytest.raises(TimeoutError):
            box.connect()
        host.hold(box.leased(LONG_MS))
        connection.settimeout(30)
        assert (b"?", True, False) == (connection.recv(1), box.answers(), host.fence.has_cut(T1))


def test_a_hold_spares_companions_and_ends_without_agent_and_watchdog(host, box):
    with box.connect() as connection:
        held = evolve(box.leased(LONG_MS), held_until_ms=boot_ms() + LONG_MS)
        host.hold(evolve(held, companions=connection.getsockname()[:1]))
        assert echoes(connection)
        host.hold(evolve(held, held_until_ms=(until_ms := boot_ms() + 1_000)))
        host.signal(signal.SIGKILL)
        connection.settimeout(PATIENCE_S)
        assert (True, True) == (echoes(connection), boot_ms() >= until_ms)


def test_the_watchdog_signals_and_kills_a_task_and_then_ends(host: Fenced, box: Box) -> None:
    host.hold(box.leased(0, grace_s=2))
    eventually(has_ended(box))
    assert ("asked", "137") == (docker("logs", box.id), box.said("State.ExitCode"))
    assert HostFence(host.directory.path.parent, "").has_cut(T1), "the next agent learns it too"
    eventually(lambda: host.directory.running_release() is None)


@pytest.mark.parametrize("state", ["running", "exited", "created"])
def test_a_start_by_hand_is_refused_after_the_deadline(host: Fenced, state: str) -> None:
    host.permit.symlink_to(os.devnull)
    box = host.create("--device", f"{host.permit}:{os.devnull}")
    if state != "created":
        docker("start", box.id)
    host.hold(task := evolve(box.leased(3_000, grace_s=0), is_starting=state != "running"))
    if state == "exited":
        docker("kill", box.id)
    time.sleep(max(0, task.until_ms + 500 - boot_ms()) / 1_000)
    eventually(has_ended(box))
    start = ["docker", "start", box.id]
    refusal = subprocess.run(start, capture_output=True, text=True, check=False).stderr
    assert ("adding custom device" in refusal, box.runs()) == (True, False)


def test_a_task_without_grace_stands_still_before_the_slow_resets(host, tmp_path, monkeypatch):
    box, states = host.start(), []

    def reset(first):
        eventually(lambda: "(stopped)" in Path(f"/proc/{first.pid}/status").read_text())
        states.append("stopped")

    monkeypatch.setattr(watchdog.processes, "reset_connections", reset)
    order = {"until_ms": 0, "lease_ms": 0, "grace_ms": 0, "stop_signal": 0, "can_be_cut": True}
    request = {"tasks": {T1: order | {"container": box.id}}, "released": []}
    (dog := watchdog.Watchdog(tmp_path)).answer(request)
    # An open socket would keep the namespace, whose address the next container gets too.
    dog.tasks[T1].close()
    assert ["stopped"] == states
    eventually(has_ended(box))


def test_renewals_and_a_new_watchdog_lose_no_packet(host: Fenced, box: Box) -> None:
    def lost() -> list[str]:
        counters = box.inside("nstat", "-asz", "TcpRetransSegs", "IpOutDiscards").split()
        return counters[2::3]

    with box.connect() as connection:
        for number in range(200):
            host.hold(box.leased(LONG_MS - 1_000 * number))  # each earlier one is written
            assert echoes(connection)
            if number == 100:
                host.signal(signal.SIGSTOP)
    assert (["0", "0"], False) == (lost(), host.fence.has_cut(T1))


def test_a_container_is_fenced_although_its_agent_dies_before_the_start(host: Fenced) -> None:
    in_time, late = host.create(), host.create()
    tasks = in_time.leased(LONG_MS), late.leased(0, T2)
    host.hold(*(evolve(leased, is_starting=True) for leased in tasks))
    docker("start", in_time.id)
    subprocess.run(["docker", "start", late.id], capture_output=True, check=False)  # may fail
    eventually(has_ended(late))
    eventually(in_time.answers)
    assert "meshswarm_fence" in in_time.inside("nft", "list", "tables")
    assert (False, True) == (host.fence.has_cut(T1), host.fence.has_cut(T2))


@pytest.fixture
def starting(host):
    """A container with a known address, which the fence expects to start."""
    network, address = f"fence-{os.getpid()}", "10.213.77.9"
    docker("network", "create", "--subnet", "10.213.77.0/24", network)
    box = host.create("--network", network, "--ip", address)
    task = evolve(box.leased(LONG_MS), is_starting=True, addresses=(address,))
    host.hold(task)
    yield box, task
    docker("rm", "-f", box.id)
    docker("network", "rm", network)
    asyncio.run(HostFence(host.directory.path.parent, "").hold((), (T1,)))
    assert not has_start_fence(), "the next agent removes what a dead watchdog has left"


def has_start_fence():
    return f"meshswarm_fence_{T1}" in subprocess.check_output(["nft", "list", "tables"], text=True)


@pytest.mark.parametrize("left_ms", [LONG_MS, 1_000])
def test_the_deadline_holds_although_agent_and_watchdog_die_before_the_start(
    host, starting, left_ms
):
    box, task = starting
    host.hold(evolve(task, until_ms=boot_ms() + left_ms))
    host.signal(signal.SIGKILL)
    docker("start", box.id)
    eventually(lambda: ":7 " in box.inside("ss", "-ltn"))
    eventually(lambda: box.answers() == (left_ms == LONG_MS))
    assert "meshswarm_fence" not in box.inside("nft", "list", "tables")
    if left_ms != LONG_MS:
        host.hold(task)
        assert host.fence.has_cut(T1), "a later renewal does not count"


def test_the_fence_inside_takes_the_place_of_that_on_the_host(starting):
    box, _ = starting
    assert has_start_fence()
    docker("start", box.id)
    eventually(lambda: not has_start_fence())
    assert "meshswarm_fence" in box.inside("nft", "list", "tables")


def test_a_released_task_loses_its_fence_even_if_the_watchdog_has_died(
    host: Fenced, box: Box
) -> None:
    host.signal(signal.SIGKILL)
    host.hold(released=(T1,))
    assert ("", True) == (box.inside("nft", "list", "tables"), box.answers())


def test_a_shared_namespace_is_cut_off_only_until_the_sidecar_has_ended(
    host: Fenced, box: Box
) -> None:
    sidecar = host.create("--network", f"container:{box.id}", shell="exec sleep 1000")
    docker("start", sidecar.id)
    host.hold(sidecar.leased(0, T2))
    assert not box.answers()
    host.hold(sidecar.leased(0, T2, grace_s=0))
    eventually(box.answers)
    assert (False, False) == (sidecar.runs(), host.fence.has_cut(T1))


def test_a_task_that_must_be_cut_but_cannot_is_not_renewed_and_gets_no_grace(host: Fenced) -> None:
    box = host.create("--network", "host", shell="exec sleep 1000")
    docker("start", box.id)
    obstacles = host.hold(evolve(box.leased(3_000), must_be_cut=True))
    assert {T1: "it shares the network of its host"} == obstacles
    host.hold(evolve(box.leased(LONG_MS), must_be_cut=True))
    eventually(has_ended(box))
