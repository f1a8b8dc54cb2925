"""Which ports are on every node, and how plain processes get theirs."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.network import Port
from tests.compose.loading import in_service, loaded, service


def process(ports: str, variables: str = "") -> str:
    own = f"runtime: process, port_variables: {{{variables}}}"
    return f"command: x\nports: [{ports}]\nx-meshswarm: {{{own}}}"


@pytest.mark.parametrize(
    ("ports", "ingress", "note"),
    [
        ("'8080:80', '0.0.0.0:53:53/udp', {target: 1, published: 1}", [True] * 3, ""),
        ("80, '127.0.0.1:81:81', '82:82/sctp'", [False] * 3, ""),
        ("'0.0.0.0:80:80', '[::]:80:80'", [False] * 2, ""),
        ("{target: 1, published: 1, mode: host}", [False], ""),
        ("{target: 1, mode: ingress}", [False], "a fixed `published` port"),
        ("{target: 1, published: 1, protocol: sctp, mode: ingress}", [False], "TCP or UDP"),
        ("{target: 1, published: 1, host_ip: 127.0.0.1, mode: ingress}", [False], "`host_ip`"),
    ],
)
def test_a_port_is_on_every_node_if_it_can_be(ports: str, ingress: list[bool], note: str) -> None:
    found = loaded(in_service(f"ports: [{ports}]"))
    assert ingress == [port.is_ingress for port in found.spec.services[0].task.ports]
    assert [True] * bool(note) == [note in warning for warning in found.warnings]


@pytest.mark.parametrize(
    ("body", "port", "own"),
    [
        (process("80"), Port(target=80, published=80, is_ingress=True), 80),
        (process("'8080:80'"), Port(target=80, published=8080, is_ingress=True), 80),
        (process("80", "PORT: 80"), Port(target=80, published=80, is_ingress=True), 0),
        (process("{target: 80, mode: host}"), Port(target=80, published=80), 80),
    ],
)
def test_a_process_listens_on_its_target_or_on_a_free_port(body: str, port: Port, own: int) -> None:
    task = service(body).task
    assert ((port,), own) == (task.ports, task.host_port(port))


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        (process("'8080:80'", "PORT: 8080"), "PORT must name the target of a port on every node"),
        (process("{target: 80, mode: host}", "PORT: 80"), "without `mode: host`"),
        (process("80", "A=B: 80"), "not a valid name for a variable"),
        (process("80", "PORT: 0"), "65535"),
        (
            "ports: ['80:80']\nx-meshswarm: {port_variables: {PORT: 80}}",
            "is for `runtime: process`",
        ),
        ("deploy: {endpoint_mode: both}", "dnsrr"),
    ],
)
def test_a_fault_is_named(body: str, fault: str) -> None:
    with pytest.raises(Invalid) as refused:
        service(body)
    assert fault in " ".join([refused.value.message, *refused.value.details])


def test_an_overlay_network_that_cannot_span_hosts_gets_a_warning() -> None:
    network = "networks: {default: {driver: overlay, ipam: {config: [{subnet: 10.9.0.0/24}]}}}"
    [warning] = loaded(in_service("") + network).warnings
    assert "with `ipam` the network stays within each host" in warning


def test_a_written_mtu_gets_a_warning() -> None:
    network = "networks: {default: {driver_opts: {com.docker.network.driver.mtu: 1300}}}"
    [warning] = loaded(in_service("") + network).warnings
    assert "the MTU has no effect where the network spans hosts" in warning
