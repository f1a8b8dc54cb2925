"""A service that shares the network, processes or memory of another one, or of its container."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.service import Condition, Dependency, ServiceSpec
from tests.compose.loading import loaded

VPN = "vpn: {image: gluetun, container_name: gluetun, ports: ['8080:8080']}"


def services(*lines: str) -> dict[str, ServiceSpec]:
    text = "services:\n" + "".join(f"  {line}\n" for line in lines)
    return {spec.name: spec for spec in loaded(text).spec.services}


def faults(*lines: str) -> str:
    with pytest.raises(Invalid) as refused:
        services(*lines)
    return "\n".join(refused.value.details)


@pytest.mark.parametrize("mode", ["service:vpn", "container:gluetun", "container:vpn"])
def test_a_service_runs_beside_the_one_whose_network_it_shares(mode: str) -> None:
    client = services(VPN, f"client: {{image: qbittorrent, network_mode: '{mode}'}}")["p_client"]
    assert ("p_vpn", None, ()) == (
        client.task.network_service,
        client.task.network_mode,
        client.task.networks,
    )
    assert (Dependency(service="p_vpn", restarts=True),) == client.depends_on


def test_empty_lists_beside_it_are_no_fault() -> None:
    empty = "ports: [], expose: [], dns: [], extra_hosts: []"
    client = services(VPN, f"client: {{image: x, network_mode: 'service:vpn', {empty}}}")
    assert "p_vpn" == client["p_client"].task.network_service


def test_what_depends_on_says_of_it_holds() -> None:
    healthy = "depends_on: {vpn: {condition: service_healthy}}"
    client = services(VPN, f"client: {{image: x, network_mode: 'service:vpn', {healthy}}}")
    expected = (Dependency(service="p_vpn", condition=Condition.HEALTHY),)
    assert expected == client["p_client"].depends_on


def test_a_service_may_follow_one_that_follows() -> None:
    first = "b: {image: x, network_mode: 'service:vpn'}"
    found = services(VPN, first, "c: {image: x, network_mode: 'service:b'}")
    assert "p_b" == found["p_c"].task.network_service


@pytest.mark.parametrize(
    ("beside", "said"),
    [
        ("ports: ['80:80']", "publish them on `vpn`, whose network it is"),
        ("expose: [80]", "write it on `vpn`, whose network it is"),
        ("hostname: h", "write it on `vpn`, whose name it has"),
        ("dns: 10.0.0.1", "write it on `vpn`, whose name servers it has"),
        ("extra_hosts: ['a:10.0.0.1']", "write it on `vpn`, whose names it knows"),
        ("mac_address: '02:42:ac:11:00:02'", "write it on `vpn`, whose network it is"),
        ("networks: [default]", "does not go with `network_mode`"),
        ("deploy: {replicas: 2}", "it has 2 replicas and `vpn` 1"),
        ("deploy: {mode: global}", "its `deploy.mode` is global and that of `vpn` replicated"),
        ("deploy: {mode: replicated-job}", "a job cannot share a network yet"),
        ("command: x, x-meshswarm: {runtime: process}", "a process has the host's network"),
    ],
)
def test_what_does_not_go_with_it_is_told(beside: str, said: str) -> None:
    assert said in faults(VPN, f"a: {{image: x, network_mode: 'service:vpn', {beside}}}")


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (["a: {image: x, network_mode: 'service:no'}"], "there is no service `no` in this file"),
        (["a: {image: x, network_mode: 'service:a'}"], "wait for each other: a -> a"),
        (
            [
                "a: {image: x, network_mode: 'service:b'}",
                "b: {image: x, network_mode: 'service:a'}",
            ],
            "wait for each other: a -> b -> a",
        ),
        (["a: {image: x, links: [b]}", "b: {image: x, links: [a]}"], "each other: a -> b -> a"),
        (
            ["a: {image: x, network_mode: 'service:b'}", "b: {image: x, profiles: [extra]}"],
            "`b` is in the profile extra, which is not chosen: use --profile extra",
        ),
        (
            ["a: {image: x, network_mode: 'container:tailscale'}"],
            "no service here has the container `tailscale`, and nothing says on which node",
        ),
        (
            [
                "a: {image: x, network_mode: 'service:b'}",
                "b: {command: x, x-meshswarm: {runtime: process}}",
            ],
            "`b` is a plain process in its host's network: write `network_mode: host`",
        ),
    ],
)
def test_an_owner_that_cannot_be_is_told(lines: list[str], said: str) -> None:
    assert said in faults(*lines)


def test_jobs_share_no_network() -> None:
    job = "jobs:\n  j: {image: x, triggers: {manual: true}, network_mode: 'service:vpn'}\n"
    with pytest.raises(Invalid) as refused:
        loaded(f"services:\n  {VPN}\n{job}")
    assert "a job cannot share a network yet" in refused.value.details[0]


# --- processes and memory -----------------------------------------------------------------------


@pytest.mark.parametrize("mode", ["service:vpn", "container:gluetun"])
def test_processes_and_memory_are_shared_in_the_same_way(mode: str) -> None:
    found = services(VPN, f"a: {{image: x, pid: '{mode}'}}", f"b: {{image: x, ipc: '{mode}'}}")
    a, b = found["p_a"], found["p_b"]
    assert ("p_vpn", None, None) == (a.task.pid_service, a.task.ipc_service, a.task.network_service)
    assert ("p_vpn", None, None) == (b.task.ipc_service, b.task.pid_service, b.task.network_service)
    assert (Dependency(service="p_vpn", restarts=True),) == a.depends_on == b.depends_on
    assert ["p_default"] == [use.name for use in a.task.networks], "it has a network of its own"
    assert "p_vpn" == a.task.main_service == b.task.main_service


def test_a_service_may_share_everything_with_one_other() -> None:
    modes = "network_mode: 'service:vpn', pid: 'container:gluetun', ipc: 'service:vpn'"
    task = services(VPN, f"a: {{image: x, {modes}}}")["p_a"].task
    assert {"p_vpn"} == {task.network_service, task.pid_service, task.ipc_service}
    assert {} == task.options


def test_memory_is_made_shareable_where_nothing_else_is_said() -> None:
    client = "a: {image: x, ipc: 'service:b'}"
    text = "services:\n  b: {image: x}\n  " + client
    [warning] = loaded(text).warnings
    assert "`b` gets `ipc: shareable`, because `a` shares its memory" in warning
    for said, found in (("", "shareable"), ("shareable", "shareable"), ("host", "host")):
        owner = services(client, f"b: {{image: x, ipc: '{said}'}}")["p_b"]
        assert found == owner.task.options["ipc"]
    middle = services(client, "b: {image: x, ipc: 'service:c'}", "c: {image: x}")
    assert {} == middle["p_b"].task.options
    assert {"ipc": "shareable"} == middle["p_c"].task.options


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (
            ["a: {image: x, pid: 'service:b', ipc: 'service:c'}", "b: {image: x}", "c: {image: x}"],
            "`pid` names `b` and this `c`, but a task can run beside one other only: name the "
            "same service in both",
        ),
        (["a: {image: x, pid: 'service:no'}"], "there is no service `no` in this file"),
        (["a: {image: x, ipc: 'service:a'}"], "wait for each other: a -> a"),
        (
            ["a: {image: x, pid: 'container:outside'}"],
            "no service here has the container `outside`",
        ),
        (
            ["a: {image: x, ipc: 'service:b'}", "b: {image: x, ipc: private}"],
            "`b` keeps its memory to itself: write `ipc: shareable` there",
        ),
        (
            ["a: {image: x, ipc: 'service:b'}", "b: {image: x, ipc: none}"],
            "`b` keeps its memory to itself: write `ipc: shareable` there",
        ),
        (
            [
                "a: {image: x, pid: 'service:b'}",
                "b: {command: x, x-meshswarm: {runtime: process}}",
            ],
            "`b` is a plain process of its host: write `pid: host`",
        ),
        (
            ["a: {image: x, pid: 'service:b', deploy: {replicas: 2}}", "b: {image: x}"],
            "it has 2 replicas and `b` 1",
        ),
        (
            ["a: {image: x, pid: 'service:b', deploy: {mode: replicated-job}}", "b: {image: x}"],
            "a job cannot run beside a service yet",
        ),
    ],
)
def test_processes_and_memory_that_cannot_be_shared_are_told(lines: list[str], said: str) -> None:
    assert said in faults(*lines)
