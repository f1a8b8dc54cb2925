"""Nodes that forbid containers power over their hosts get none that ask for it."""

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.docker.containers.limits import check_powers
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.compose.attributes.container import NAMES
from meshswarm.control.scheduling.filters import refusal, suits
from meshswarm.control.scheduling.loads import Load
from meshswarm.model.network import NetworkUse
from meshswarm.model.powers import HARMLESS_OPTIONS, POWER_OF_OPTION, POWERS, powers_of
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.attachment import SPANS
from tests.compose.loading import service
from tests.support.builders import node

OPEN = node("n1")


@pytest.mark.parametrize(
    ("power", "body"),
    [
        ("bind", "volumes: [/var/run/docker.sock:/s]"),
        ("bind", "logging: {driver: syslog, options: {syslog-address: 'unix:///run/x.sock'}}"),
        ("cgroup", "cgroup_parent: system.slice"),
        ("devices", "gpus: all"),
        ("security_opt", "annotations: {run.oci.keep_original_groups: '1'}"),
        ("security_opt", "runtime: runc"),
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


def test_each_option_of_a_container_is_classified_once():
    assert sorted(NAMES) == sorted([*HARMLESS_OPTIONS, *POWER_OF_OPTION])
    assert {power for power, _ in POWER_OF_OPTION.values()} <= set(POWERS)


@pytest.mark.parametrize(
    ("driver", "options", "is_bind"),
    [
        (None, {"type": "none", "o": "bind", "device": "/folder"}, True),
        (None, {"type": "none", "o": "rbind", "device": "/folder"}, True),
        ("local", {"type": "overlay", "o": "lowerdir=/folder:/empty", "device": "overlay"}, True),
        (None, {"type": "ext4", "device": "/dev/sda1"}, True),
        (None, {"type": "proc", "device": "proc"}, True),
        (None, {"type": "cifs", "o": "ro,rbind", "device": "//folder"}, True),
        (None, {"type": "nfs", "o": "{{.Service.Name}}", "device": "/folder"}, True),
        ("local-persist", {"mountpoint": "/folder"}, True),
        (None, {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/{{.Task.Slot}}"}, False),
        (None, {"type": "cifs", "o": "username=a", "device": "//192.0.2.1/share"}, False),
        (None, {"type": "tmpfs", "o": "size=1m", "device": "tmpfs"}, False),
        (None, {"size": "1G"}, False),
        ("plug-in", {}, False),
    ],
)
def test_only_known_kinds_of_volumes_show_nothing_of_the_host(driver, options, is_bind):
    mount = Mount(
        kind=MountKind.VOLUME, source="v", target="/m", driver=driver, driver_options=options
    )
    assert ({"bind"} if is_bind else set()) == powers_of(TaskSpec(mounts=(mount,)))


BRIDGE = {"com.docker.network.bridge.name": "br0"}


@pytest.mark.parametrize(
    ("power", "fields"),
    [
        ("privileged", {"options": {"added_later": 1}}),
        ("privileged", {"labels": {"io.meshswarm.hooks": "{}"}}),
        ("pid", {"options": {"pid": "container:other"}}),
        ("bind", {"mounts": (Mount(kind=MountKind.VOLUME, source="/etc", target="/m"),)}),
        ("network_mode", {"networks": (NetworkUse(name="lan", driver="macvlan"),)}),
        ("network_mode", {"networks": (NetworkUse(name="lan", driver_options=BRIDGE),)}),
        ("network_mode", {"networks": (NetworkUse(name="lan", endpoint={SPANS: True}),)}),
    ],
)
def test_what_is_not_known_to_be_harmless_needs_a_power(power, fields):
    assert {power} == powers_of(TaskSpec(**fields))


def test_a_node_does_not_forbid_the_bridges_that_it_has_chosen():
    use = NetworkUse(name="shop_default", driver_options=BRIDGE)
    check_powers(TaskSpec(networks=(evolve(use, endpoint={SPANS: True}),)), POWERS)
    with pytest.raises(RuntimeFailure, match="forbids network_mode"):
        check_powers(TaskSpec(networks=(use,)), POWERS)
