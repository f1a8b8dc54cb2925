"""What users are promised of containers on several hosts: probes, fencing, secrets, networks."""

import json
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from docker.errors import APIError

from meshswarm.agent.fence.kernel import KERNEL_SLACK_MS
from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeState
from meshswarm.model.task import Health, Reason, Task, TaskState
from tests.support.dev import Dev, eventually
from tests.support.docker_engine import IMAGE
from tests.support.live_files import contents_of, files_with
from tests.support.patience import PATIENCE_S
from tests.support.seeds import sampled
from tests.support.shop_hosts import view
from tools.rig.fleet import Fleet, fleet

pytestmark = pytest.mark.engines

NAMES = ("a", "b", "c")


@pytest.fixture(scope="module")
def memory() -> Iterator[Path]:
    """Where agents keep files; an engine of the rig has a /run of its own, and sees this."""
    made = Path(tempfile.mkdtemp(prefix="meshswarm-test-", dir="/dev/shm"))
    yield made
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def hosts(memory: Path) -> Iterator[Fleet]:
    with fleet(*NAMES, environment={"MESHSWARM_AGENT_FILES_DIR": str(memory)}) as made:
        eventually(lambda: are_ready(made))
        yield made


@pytest.fixture
def dev(hosts: Fleet) -> Iterator[Dev]:
    dev = Dev(hosts.folder)
    yield dev
    dev.try_("stack", "rm", "t")
    eventually(lambda: not any(hosts.running(service) for service in ("t_web", *EVERY)))


def are_ready(hosts: Fleet, count: int = 3) -> bool:
    try:
        rows = view(hosts).nodes.values()
    except Unavailable:
        return False
    return [NodeState.READY] * count == [row.state for row in rows]


def compose(shell: str, more: str, below: str = "") -> str:
    return f"services:\n{part('web', shell, more)}\n{below}\n"


def part(name: str, shell: str, more: str) -> str:
    return f"""
  {name}:
    image: {IMAGE}
    command: ["sh", "-c", {json.dumps(shell)}]
    stop_grace_period: 500ms
{more}
"""


# --- probes ---------------------------------------------------------------------------------------

SLEEP = "exec sleep 1000"
SERVE = f"mkdir /tmp/w; httpd -h /tmp/w -p 80; {SLEEP}"
LISTEN = "while sleep 0.05; do [ -e /tmp/ready ] && nc -l -p 90 -e /bin/true; done"
CHECKS = {
    "http": (SERVE, "http: {port: 80, path: /ready}", "/tmp/w/ready"),
    "tcp": (LISTEN, "tcp: {port: 90}", "/tmp/ready"),
    "command": (SLEEP, "command: [test, -e, /tmp/ready]", "/tmp/ready"),
}
"""What a container runs, what is asked of it, and the file whose presence makes the answer good."""

PACE = "interval: 200ms, timeout: 2s, failure_threshold: 2"
LONG = "interval: 200ms, failure_threshold: 1000"
EVERY = [f"t_{kind}" for kind in CHECKS]


def deploy(dev: Dev, probes: dict[str, str]) -> None:
    """A service of each kind, with these probes."""
    parts = [
        part(kind, runs, f"    x-meshswarm: {{probes: {{{probes[kind]}}}}}")
        for kind, (runs, _, _) in CHECKS.items()
    ]
    dev.deploy("\n".join(["services:", *parts]), "--detach")


def health(hosts: Fleet) -> list[Health]:
    """What is said of each running task."""
    live = (task for task in view(hosts).tasks.values() if task.is_live)
    return [task.status.health for task in live if task.status.state is TaskState.RUNNING]


def ids(hosts: Fleet) -> list[str]:
    return [task.id for service in EVERY for task in hosts.running(service)]


def test_a_container_is_unready_until_its_probe_passes(hosts: Fleet, dev: Dev) -> None:
    deploy(dev, {kind: f"readiness: {{{check}, {PACE}}}" for kind, (_, check, _) in CHECKS.items()})
    eventually(lambda: health(hosts) == [Health.NOT_READY] * 3)
    before = ids(hosts)
    for kind, (_, _, ready) in CHECKS.items():
        dev.run("exec", f"t_{kind}.1", "--", "touch", ready)
    eventually(lambda: health(hosts) == [Health.HEALTHY] * 3)
    assert before == ids(hosts), "who is not ready is not restarted"


def test_a_container_has_time_to_start_and_is_restarted_if_its_liveness_fails_then(
    hosts: Fleet, dev: Dev
) -> None:
    deploy(
        dev,
        {
            kind: f"startup: {{{check}, {LONG}}}, liveness: {{{check}, {PACE}}}"
            for kind, (_, check, _) in CHECKS.items()
        },
    )
    eventually(lambda: health(hosts) == [Health.STARTING] * 3)
    before = ids(hosts)
    for kind, (_, _, ready) in CHECKS.items():
        dev.run("exec", f"t_{kind}.1", "--", "touch", ready)
    eventually(lambda: health(hosts) == [Health.HEALTHY] * 3)
    assert before == ids(hosts)
    for kind, (_, _, ready) in CHECKS.items():
        dev.run("exec", f"t_{kind}.1", "--", "rm", ready)
    eventually(lambda: len(now := ids(hosts)) == 3 and not set(now) & set(before))
    ended = [task for task in view(hosts).tasks.values() if task.status.state is TaskState.FAILED]
    assert [Reason.UNHEALTHY] * 3 == [task.status.reason for task in ended]


# --- fencing --------------------------------------------------------------------------------------


@pytest.mark.covered_by(
    "tests/agent/test_lease.py::"
    "test_a_process_is_ended_when_no_manager_has_known_of_its_node_for_long",
    "tests/rig/test_services.py::"
    "test_a_task_is_cut_off_and_ended_although_its_agent_is_frozen_or_dead",
    "tests/rig/test_plug.py::test_two_sides_of_a_partition_never_confirm_at_once",
)
def test_a_host_that_is_cut_off_stops_what_may_run_only_once_before_it_runs_elsewhere(
    hosts: Fleet, dev: Dev
) -> None:
    dev.deploy(compose(SLEEP, "    x-meshswarm: {stop_after: 5s}"))
    (before,) = hosts.running("t_web")
    hosts.rig.unplug(before.host)
    try:
        eventually(lambda: not hosts.running("t_web"))
        eventually(lambda: len(hosts.running("t_web")) == 1)
        (after,) = hosts.running("t_web")
        assert before.host != after.host
        finished = "{{.State.FinishedAt}}"
        ended_at = hosts.engines[before.host].docker("inspect", "-f", finished, before.id)
        assert ended_at < after.since, "one clock, one form: as text it compares as time does"
    finally:
        hosts.rig.plug(before.host)
    eventually(lambda: are_ready(hosts))
    assert [after] == hosts.running("t_web")


def echo_server(hosts: Fleet, dev: Dev, lease_s: int) -> socket.socket:
    """Deploy an echo server with a lease on host b, and return a connection to it."""
    more = f"""
    ports: ["7007:7"]
    deploy: {{placement: {{constraints: [node.hostname == b]}}, update_config: {{monitor: 500ms}}}}
    x-meshswarm: {{stop_after: {lease_s}s}}"""
    dev.deploy(compose("exec nc -ll -p 7 -e cat", more).replace("500ms\n", "4s\n"))
    eventually(lambda: answers(hosts))
    return socket.create_connection((hosts.rig.address("b"), 7007), PATIENCE_S)


def echoes(connection: socket.socket) -> bool:
    with suppress(OSError):
        connection.sendall(b"?")
        return connection.recv(1) == b"?"
    return False


def answers(hosts: Fleet) -> bool:
    with suppress(OSError), socket.create_connection((hosts.rig.address("b"), 7007), 1) as new:
        return echoes(new)
    return False


@pytest.mark.parametrize("number", sampled([signal.SIGSTOP, signal.SIGKILL]))
def test_a_task_is_cut_off_and_ended_although_its_agent_is_frozen_or_dead(
    hosts: Fleet, dev: Dev, number: int
) -> None:
    with echo_server(hosts, dev, 5) as connection:
        (task,) = [task for task in view(hosts).tasks.values() if not task.status.state.is_terminal]
        hosts.signal_node("b", number)
        try:
            connection.settimeout(1)
            last_s = began_s = time.monotonic()
            while (asked_s := time.monotonic()) < began_s + PATIENCE_S and echoes(connection):
                last_s = asked_s
                time.sleep(0.05)
            assert last_s - began_s <= 5 + KERNEL_SLACK_MS / 1_000
            assert not answers(hosts)
            eventually(lambda: not hosts.running("t_web"))
            with hosts.engines["b"].api() as api, pytest.raises(APIError, match="may-start"):
                api.start(task.status.runtime_id)
        finally:
            hosts.signal_node("b", signal.SIGCONT)
            if number == signal.SIGKILL:
                hosts.kill_node("b")
                hosts.start_node("b")
    eventually(lambda: are_ready(hosts) and answers(hosts))
    log = (hosts.folder / "b.log").read_text()
    assert f"task={task.name} state=shutdown reason=fenced" in log


def test_an_announced_restart_and_a_quick_crash_of_the_agent_harm_no_leased_task(
    hosts: Fleet, dev: Dev
) -> None:
    def restart() -> None:
        before = view(hosts).find_node("b").incarnation
        hosts.start_node_at_once("b")
        eventually(lambda: view(hosts).find_node("b").incarnation > before)

    def stays_for_a_lease() -> None:
        until_s = time.monotonic() + 12
        eventually(lambda: not echoes(connection) or time.monotonic() > until_s)
        assert echoes(connection)

    with echo_server(hosts, dev, 12) as connection:
        (before,) = hosts.running("t_web")
        hosts.stop_node("b")
        stays_for_a_lease()
        restart()
        hosts.kill_node("b")
        restart()
        stays_for_a_lease()
    assert [before] == hosts.running("t_web")


# --- secrets --------------------------------------------------------------------------------------


def test_a_secret_is_in_memory_of_hosts_that_use_it_and_nowhere_else(
    hosts: Fleet, dev: Dev, memory: Path
) -> None:
    def put(verb: str, content: str) -> None:
        (hosts.folder / "content").write_text(content)
        dev.run("secret", verb, "token", str(hosts.folder / "content"))

    def read(*command: str) -> str:
        return dev.run("exec", "t_web.1", "--", *command)

    put("create", "sesame")
    there = "placement: {constraints: [node.hostname == b]}"
    used = f"    secrets: [token]\n    deploy: {{{there}, update_config: {{monitor: 500ms}}}}"
    external = "secrets: {token: {external: true}}"
    dev.deploy(compose(SLEEP, used, external))
    assert "sesame" == read("cat", "/run/secrets/token")
    assert "tmpfs" in read("sh", "-c", "grep /run/secrets /proc/mounts")
    assert {"b"} == holders(hosts, memory, b"sesame")
    on_disk = [path for path in files_with(b"sesame", hosts.folder) if path.name != "content"]
    assert [] == on_disk, "no journal, log or container has it"
    refused = dev.try_("secret", "rm", "token")
    assert (6, True) == (refused.returncode, "t_web" in refused.stderr)
    (before,) = hosts.running("t_web")
    put("update", "open")
    eventually(lambda: [task.id for task in hosts.running("t_web")] not in ([], [before.id]))
    eventually(lambda: len(dev.tasks("t_web")) == 1)
    assert "open" == read("cat", "/run/secrets/token")
    dev.run("stack", "rm", "t")
    eventually(lambda: not holders(hosts, memory, b"open"))
    dev.run("secret", "rm", "token")


def test_a_secret_that_changes_under_a_running_container_is_told_by_a_signal(
    hosts: Fleet, dev: Dev
) -> None:
    (hosts.folder / "content").write_text("sesame\n")
    dev.run("secret", "create", "word", str(hosts.folder / "content"))
    tells = "trap 'cat /run/secrets/word' HUP; while :; do sleep 0.1; done"
    used = "    secrets: [word]\n    x-meshswarm: {on_config_change: {signal: SIGHUP}}"
    dev.deploy(compose(tells, used, "secrets: {word: {external: true}}"))
    before = hosts.running("t_web")
    (hosts.folder / "content").write_text("open\n")
    dev.run("secret", "update", "word", str(hosts.folder / "content"))
    eventually(lambda: "open" in dev.run("service", "logs", "t_web"))
    assert before == hosts.running("t_web")
    assert "sesame" not in dev.run("service", "logs", "t_web")
    dev.run("stack", "rm", "t")
    dev.run("secret", "rm", "word")


def holders(hosts: Fleet, memory: Path, content: bytes) -> set[str]:
    """The nodes that have a file with this content in memory."""
    found = view(hosts).nodes.values()
    return {node.name for node in found if content in contents(memory / node.id)}


def contents(folder: Path) -> list[bytes]:
    return list(contents_of(folder).values())


# --- networks -------------------------------------------------------------------------------------

POOLS = ("172.18.0.0/15", "172.20.0.0/14", "172.24.0.0/13", "192.168.0.0/16")
"""All of an engine's usual ranges but the one that its own bridge has."""


def test_an_engine_without_an_address_range_left_is_told_and_waited_for(
    hosts: Fleet, dev: Dev
) -> None:
    engine = hosts.engines["c"]
    for pool in POOLS:
        engine.docker("network", "create", "--subnet", pool, f"full-{pool.split('.')[1]}")
    try:
        there = "    deploy: {placement: {constraints: [node.hostname == c]}}"
        local = "networks: {default: {driver_opts: {com.docker.network.bridge.enable_icc: 'true'}}}"
        dev.deploy(compose(SLEEP, there, local), "--detach")
        eventually(lambda: Reason.ADDRESS_POOL_EXHAUSTED in reasons(hosts))
        assert "no address range left" in dev.run("why", "t_web")
    finally:
        for pool in POOLS:
            engine.docker("network", "rm", f"full-{pool.split('.')[1]}")
    eventually(lambda: [task.host for task in hosts.running("t_web")] == ["c"])


def reasons(hosts: Fleet) -> set[Reason]:
    return {task.status.reason for task in view(hosts).tasks.values()}


# --- Docker's own command line --------------------------------------------------------------------


def test_dockers_command_line_deploys_scales_reads_and_removes_a_stack(hosts: Fleet) -> None:
    def docker(*arguments: str) -> str:
        command = ["docker", "--host", f"unix://{hosts.folder}/b.data/docker.sock", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
        assert 0 == done.returncode, done.stderr
        return done.stdout

    (hosts.folder / "word").write_text("sesame\n")
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", "cat /run/secrets/word; exec sleep 1000"],
        "secrets": ["word"],
        "stop_signal": "SIGKILL",
        "deploy": {"update_config": {"monitor": "100ms"}},
    }
    stack = {"version": "3.8", "services": {"web": web}, "secrets": {"word": {"file": "word"}}}
    file = hosts.folder / "swarm.yml"
    file.write_text(json.dumps(stack))
    docker("stack", "deploy", "--resolve-image", "never", "--compose-file", str(file), "t")
    docker("service", "scale", "t_web=2")
    assert "t_web 2/2\n" == docker("stack", "services", "--format", "{{.Name}} {{.Replicas}}", "t")
    eventually(lambda: 2 == docker("service", "logs", "t_web").count("| sesame\n"))
    tasks = json.loads(docker("inspect", *docker("service", "ps", "--quiet", "t_web").split()))
    addresses = {task["NetworksAttachments"][0]["Addresses"][0] for task in tasks}
    assert {f"{task.addresses['t_default']}/20" for task in live(hosts)} == addresses
    of_stack = ("ps", "--quiet", "--filter", "label=com.docker.stack.namespace=t")
    assert 2 == sum(len(engine.docker(*of_stack).split()) for engine in hosts.engines.values())
    docker("stack", "rm", "t")
    assert "" == docker("secret", "ls", "--quiet", "--filter", "name=t_")
    assert "ingress\n" == docker("network", "ls", "--format", "{{.Name}}", "-f", "scope=swarm")
    eventually(lambda: not hosts.running("t_web"))


def live(hosts: Fleet) -> list[Task]:
    return [task for task in view(hosts).tasks.values() if task.is_live]
