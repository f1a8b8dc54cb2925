"""Nodes that forbid containers power over their hosts get none that ask for it."""

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.docker.containers.limits import check_powers
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.control.scheduling.filters import refusal, suits
from meshswarm.control.scheduling.loads import Load
from meshswarm.model.network import NetworkUse
from meshswarm.model.powers import POWERS, powers_of
from meshswarm.model.service import RuntimeKind, TaskSpec
from tests.compose.loading import service
from tests.support.builders import node

OPEN = node("n1")


@pytest.mark.parametrize(
    ("power", "body"),
    [
        ("bind", "volumes: [/var/run/docker.sock:/s]"),
        ("cap_add", "cap_add: [SYS_ADMIN]"),
        ("cgroup", "cgroup: host"),
        ("devices", "devices: [/dev/sda]"),
        ("devices", "device_cgroup_rules: ['c 1:3 mr']"),
        ("ipc", "ipc: host"),
        ("network_mode", "network_mode: host"),
        ("pid", "pid: host"),
        ("privileged", "privileged: true"),
        ("security_opt", "security_opt: [seccomp=unconfined]"),
        ("userns_mode", "userns_mode: host"),
        ("uts", "uts: host"),
    ],
)
def test_a_node_that_forbids_a_power_is_passed_over(power: str, body: str) -> None:
    spec = service(body).task
    assert {power} == powers_of(spec)
    for forbidden, words in (
        ((power,), f"forbids {power} (`[agent] forbid` in its settings)"),
        (tuple(sorted(set(POWERS) - {power})), "None"),
        ((), "None"),
    ):
        strict = evolve(OPEN, description=evolve(OPEN.description, forbidden=forbidden))
        docker = evolve(spec, runtime=OPEN.description.runtimes[0])
        assert words == str(refusal(strict, docker, Load(), "p_a"))
        suited = suits(docker)
        assert suited is not None
        assert suited(strict) is (words == "None")
    with pytest.raises(RuntimeFailure, match=f"this node forbids {power}"):
        check_powers(spec, (power,))


def test_the_hosts_network_needs_the_power_under_its_name_too() -> None:
    """An engine has it as a network named `host`, which stacks of Swarm use."""
    for use, powers in (
        (NetworkUse(name="host", external=True), {"network_mode"}),
        (NetworkUse(name="host"), set()),
        (NetworkUse(name="proxy", external=True), set()),
    ):
        assert powers == powers_of(TaskSpec(runtime=RuntimeKind.DOCKER, networks=(use,)))


@pytest.mark.parametrize(
    "body", ["tmpfs: /d", "privileged: false", "security_opt: [no-new-privileges:true]"]
)
def test_what_gives_no_power_runs_anywhere(body: str) -> None:
    assert frozenset() == powers_of(service(body).task)
