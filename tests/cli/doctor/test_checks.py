"""What `meshswarm doctor` makes of facts: each cause of trouble, where it is, and what helps."""

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from meshswarm.actions.doctor.host_checks import check_host
from meshswarm.actions.doctor.host_facts import (
    CgroupFacts,
    DiskFacts,
    EngineFacts,
    EngineProblem,
    HostFacts,
    HostTools,
    KeyFacts,
    NoAnswer,
    NodeFacts,
    PeerFacts,
    PortUser,
)
from meshswarm.errors import Denied, Invalid
from tests.cli.troubles import troubles

DATA = Path("/var/lib/meshswarm")
SETTINGS = Path("/etc/meshswarm/node.toml")
NODE = NodeFacts(name="n1", settings_file=SETTINGS, listen="0.0.0.0:4747")
CGROUPS = CgroupFacts(version=2, controllers=frozenset(["cpu", "memory", "pids", "io"]))
ENGINE = EngineFacts(address="unix:///var/run/docker.sock", version="27.1.1")


def peer(name: str, address: str, *resolved: str, **more: Any) -> PeerFacts:
    found = resolved or (address.rpartition(":")[0],)
    return PeerFacts(name=name, address=address, resolved=found, is_own=name == "n1", **more)


PEERS = {
    "n1": peer("n1", "10.0.0.1:4747"),
    "n2": peer("n2", "10.0.0.2:4747"),
    "n3": peer("n3", "n3.example:4747", "10.0.0.3"),
}
HEALTHY = HostFacts(
    node=NODE,
    key=KeyFacts(file=Path("/etc/meshswarm/n1.key")),
    pid=77,
    port_user=PortUser.NODE,
    disk=DiskFacts(directory=DATA, free_bytes=50 << 30, free_files=10**6, sync_ms=(1.0, 2.0, 90.0)),
    peers=PEERS,
    own_address="10.0.0.1",
    engine=ENGINE,
    cgroups=CGROUPS,
    is_clock_kept=True,
)


def test_a_healthy_host_has_no_finding() -> None:
    findings = list(check_host(HEALTHY))
    assert [] == troubles(findings)
    assert {each.check for each in findings} == {
        *("settings", "key", "node", "port", "disk", "latency", "addresses", "engine"),
        *("cgroups", "clock"),
    }


KEY = Path("/etc/meshswarm/n1.key")
LOOSE = Denied("the key file can be read by others", where=str(KEY), hint=f"chmod 600 {KEY}")

HOST_TROUBLES: dict[str, tuple[dict[str, object], tuple[str, str, str, str]]] = {
    "a key that others can read": (
        {"key": KeyFacts(file=KEY, problem=LOOSE)},
        ("error", "key", "the key file can be read by others", f"chmod 600 {KEY}"),
    ),
    "no xfsprogs": (
        {"mirror_obstacle": "a program is missing: install xfsprogs"},
        (
            "warning",
            "mirror",
            "this host cannot mirror volumes, because a program is missing",
            "install xfsprogs",
        ),
    ),
    "the key of another node": (
        {"key": KeyFacts(file=KEY, is_of_node=False)},
        (
            "error",
            "key",
            "the key is not that of this node in the settings",
            "use the key file that was written together with the settings",
        ),
    ),
    "a node that does not run": (
        {"pid": None, "port_user": PortUser.NOBODY},
        ("warning", "node", "n1 does not run", "systemctl enable --now meshswarm"),
    ),
    "a slow disk": (
        {"disk": DiskFacts(directory=DATA, free_bytes=50 << 30, sync_ms=(30.0, 35.0, 900.0))},
        (
            "warning",
            "latency",
            "a small synced write takes 35 ms on n1: every change waits for it",
            "iostat -x 1",
        ),
    ),
    "a disk that is too slow for elections": (
        {"disk": DiskFacts(directory=DATA, free_bytes=50 << 30, sync_ms=(600.0, 700.0, 800.0))},
        (
            "error",
            "latency",
            "a small synced write takes 700 ms on n1: managers lose their leader "
            "(election_timeout_ms = 1000)",
            "iostat -x 1",
        ),
    ),
    "a full disk": (
        {"disk": DiskFacts(directory=DATA, free_bytes=100 << 20)},
        ("error", "disk", "100 MiB are free; a manager needs 256 MiB", "docker image prune"),
    ),
    "a nearly full disk": (
        {"disk": DiskFacts(directory=DATA, free_bytes=900 << 20)},
        ("warning", "disk", "only 900 MiB are free", "docker image prune"),
    ),
    "a disk without room for files": (
        {"disk": DiskFacts(directory=DATA, free_bytes=50 << 30, free_files=3)},
        ("warning", "disk", "only 3 more files fit on the disk", f"df -i {DATA}"),
    ),
    "a data directory in memory": (
        {"disk": DiskFacts(directory=DATA, free_bytes=50 << 30, is_in_memory=True)},
        (
            "warning",
            "disk",
            "the data directory is in memory: a restart of the host loses this manager's data",
            "set [node] data_dir to a directory on a disk",
        ),
    ),
    "a disk that hangs": (
        {"disk": NoAnswer(4.0)},
        (
            "error",
            "disk",
            "the disk did not answer within 4 s",
            "`dmesg | tail` shows errors of disks",
        ),
    ),
    "an engine that hangs": (
        {"engine": NoAnswer(4.0)},
        (
            "error",
            "engine",
            "the container engine did not answer within 4 s",
            "systemctl restart docker",
        ),
    ),
    "no engine": (
        {"engine": EngineFacts(address="", problem=EngineProblem.NO_SOCKET, is_installed=False)},
        (
            "error",
            "engine",
            "there is no container engine on this host",
            "apt install docker.io",
        ),
    ),
    "a stopped engine": (
        {"engine": EngineFacts(address="", problem=EngineProblem.NO_SOCKET)},
        (
            "error",
            "engine",
            "the container engine does not run",
            "systemctl enable --now docker",
        ),
    ),
    "an engine that refuses the user": (
        {
            "engine": EngineFacts(address="", problem=EngineProblem.DENIED),
            "tools": HostTools(user="anna"),
        },
        (
            "error",
            "engine",
            "anna is not allowed to use the container engine",
            "usermod -aG docker anna",
        ),
    ),
    "an old engine": (
        {"engine": evolve(ENGINE, version="19.03.15")},
        (
            "error",
            "engine",
            "the container engine 19.03.15 is older than 20.10, the oldest that is supported",
            "apt install docker.io",
        ),
    ),
    "a memory controller that is off, on a Raspberry Pi": (
        {
            "cgroups": CgroupFacts(version=2, controllers=frozenset(["cpu", "pids"])),
            "tools": HostTools(kernel_options=Path("/boot/firmware/cmdline.txt")),
        },
        (
            "warning",
            "cgroups",
            "the kernel has no memory controller, so tasks cannot have such limits",
            "sed -i '1s/$/ cgroup_enable=memory/' /boot/firmware/cmdline.txt && reboot",
        ),
    ),
    "a clock that nothing keeps": (
        {"is_clock_kept": False},
        (
            "warning",
            "clock",
            "nothing keeps the clock of this host in step",
            "timedatectl set-ntp true",
        ),
    ),
    "another program on the port": (
        {"pid": None, "port_user": PortUser.OTHER, "node": None},
        (
            "error",
            "port",
            "another program listens on TCP port 4747",
            "`ss -ltnp 'sport = :4747'` shows which one: stop it, or set [mesh] listen to "
            "another port",
        ),
    ),
    "a manager that is known as 127.0.0.1": (
        {"peers": {**PEERS, "n1": peer("n1", "127.0.0.1:4747")}},
        (
            "error",
            "addresses",
            "n1 has the address 127.0.0.1, which means another host on each node",
            'set address = "10.0.0.1:4747" for n1 under [[peers]] on every node',
        ),
    ),
    "a name that means the host itself, as Debian sets it": (
        {"peers": {**PEERS, "n1": peer("n1", "n1.example:4747", "127.0.1.1")}},
        (
            "warning",
            "names",
            "the name n1.example of this node means 127.0.1.1 here, and other hosts may copy that",
            "sed -i 's/^127\\.0\\.1\\.1/10.0.0.1/' /etc/hosts",
        ),
    ),
    "a name of another manager that means this host": (
        {"peers": {**PEERS, "n3": peer("n3", "n3.example:4747", "127.0.1.1")}},
        (
            "error",
            "names",
            "the name n3.example of n3 means this host (127.0.1.1)",
            "sed -i 's/\\bn3.example\\b//' /etc/hosts",
        ),
    ),
    "a name that does not resolve": (
        {"peers": {"n3": evolve(PEERS["n3"], resolved=(), resolve_problem="not known")}},
        (
            "error",
            "names",
            "the name n3.example of n3 does not resolve: not known",
            "echo 'ADDRESS n3.example' >> /etc/hosts",
        ),
    ),
    "a silent name server": (
        {"peers": {"n3 (n3.example:4747)": NoAnswer(4.0)}},
        (
            "error",
            "names",
            "the name of n3 did not resolve within 4 s",
            "`resolvectl status` shows the name servers; names in /etc/hosts need none",
        ),
    ),
    "a closed port": (
        {"peers": {**PEERS, "n2": evolve(PEERS["n2"], connect_problem="no answer")}},
        (
            "error",
            "ports",
            "n2 does not answer at 10.0.0.2:4747: no answer",
            "ufw allow 4747/tcp",
        ),
    ),
}


@pytest.mark.parametrize("name", HOST_TROUBLES)
def test_a_trouble_of_the_host_comes_with_what_helps(name: str) -> None:
    changes, expected = HOST_TROUBLES[name]
    facts = evolve(HEALTHY, **changes)
    found = [each for each in troubles(check_host(facts)) if each[2] != "this host has no node"]
    assert [expected] == found


def test_wrong_settings_are_listed_with_their_lines() -> None:
    problem = Invalid("2 settings are wrong", where="node.toml", details=["a", "b"])
    (finding,) = check_host(HostFacts(settings_problem=problem, port_user=PortUser.OTHER))
    assert (finding.what, finding.where) == ("2 settings are wrong; a; b", "node.toml")


def test_a_test_cluster_on_one_host_may_use_loopback_addresses() -> None:
    local = {name: peer(name, f"127.0.0.1:{port}") for name, port in (("n1", 1), ("n2", 2))}
    assert [] == troubles(check_host(evolve(HEALTHY, peers=local)))


def test_a_worker_needs_no_port_and_no_fast_disk() -> None:
    facts = evolve(
        HEALTHY,
        node=evolve(NODE, is_manager=False),
        port_user=PortUser.OTHER,
        disk=DiskFacts(directory=DATA, free_bytes=2 << 30, is_in_memory=True, sync_ms=(900.0,)),
    )
    assert [] == troubles(check_host(facts))


def test_a_folder_for_files_that_is_not_in_memory_is_a_warning():
    first, *_ = check_host(HostFacts(node=evolve(NODE, files_on_disk=Path("/srv/files"))))
    assert first.what.startswith("/srv/files is not in memory")
    assert "[agent] files_dir" in first.hint
