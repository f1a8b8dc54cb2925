"""A container has what Compose would have given it, as `docker inspect` shows."""

from pathlib import Path

import pytest

from meshswarm.agent.runtimes.docker.containers.options import add_options, unknown_to
from meshswarm.agent.runtimes.docker.containers.spec import config_of
from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Invalid
from meshswarm.model.resources import Resources
from meshswarm.model.task import Reason
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment
from tests.agent.ground import SLEEP, T1
from tests.compose.loading import service
from tests.docker.ground import DockerGround, refusal, started

pytestmark = pytest.mark.docker

OPTIONS = """
cap_add: [NET_ADMIN]
cap_drop: [MKNOD]
cgroup: private
cgroup_parent: docker
cpu_period: 100000
cpu_quota: 50000
cpu_shares: 512
cpuset: "0"
device_cgroup_rules: ["c 1:3 mr"]
devices: ["/dev/zero:/dev/nothing:r"]
dns: 127.0.0.1
dns_opt: [ndots:2]
dns_search: [example.test]
domainname: example.test
extra_hosts: ["db=10.0.0.5"]
group_add: [5, 7]
hostname: here
init: true
ipc: shareable
logging: {driver: json-file, options: {max-size: 1m}}
mac_address: 02:42:ac:11:65:43
mem_limit: 64m
mem_swappiness: 10
memswap_limit: 128m
oom_kill_disable: false
oom_score_adj: 100
read_only: true
runtime: runc
security_opt: ["no-new-privileges:true", "systempaths=unconfined"]
shm_size: 32m
stdin_open: true
sysctls: {net.core.somaxconn: 1024}
tmpfs: /scratch:size=1m
tty: true
ulimits: {nofile: {soft: 100, hard: 200}, nproc: 50}
"""

HOST = {
    "CapAdd": ["NET_ADMIN"],
    "CapDrop": ["MKNOD"],
    "CgroupnsMode": "private",
    "CgroupParent": "docker",
    "CpuPeriod": 100_000,
    "CpuQuota": 50_000,
    "CpuShares": 512,
    "CpusetCpus": "0",
    "DeviceCgroupRules": ["c 1:3 mr"],
    "Dns": ["127.0.0.1"],
    "DnsOptions": ["ndots:2"],
    "DnsSearch": ["example.test"],
    "ExtraHosts": ["db:10.0.0.5"],
    "GroupAdd": ["5", "7"],
    "Init": True,
    "IpcMode": "shareable",
    "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
    "MaskedPaths": [],
    "Memory": 64 << 20,
    "MemorySwap": 128 << 20,
    "MemorySwappiness": 10,
    "OomKillDisable": False,
    "OomScoreAdj": 100,
    "ReadonlyPaths": [],
    "ReadonlyRootfs": True,
    "Runtime": "runc",
    "SecurityOpt": ["no-new-privileges:true"],
    "ShmSize": 32 << 20,
    "Sysctls": {"net.core.somaxconn": "1024"},
    "Tmpfs": {"/scratch": "size=1m"},
    "Ulimits": [
        {"Name": "nofile", "Soft": 100, "Hard": 200},
        {"Name": "nproc", "Soft": 50, "Hard": 50},
    ],
}
CONFIG = {
    "Domainname": "example.test",
    "Hostname": "here",
    "OpenStdin": True,
    "Tty": True,
}
NAMESPACES = {"pid": "PidMode", "userns_mode": "UsernsMode", "uts": "UTSMode", "ipc": "IpcMode"}


async def test_inspect_shows_every_option(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        options = service(OPTIONS).task
        runs = ground.spec(SLEEP, options=options.options, limits=options.limits)
        found = ground.client.api.inspect_container(await started(runtime, runs))
    assert HOST == {name: found["HostConfig"][name] for name in HOST}
    assert CONFIG == {name: found["Config"][name] for name in CONFIG}
    assert "02:42:ac:11:65:43" == found["NetworkSettings"]["Networks"]["bridge"]["MacAddress"]
    device = {
        "PathOnHost": "/dev/zero",
        "PathInContainer": "/dev/nothing",
        "CgroupPermissions": "r",
    }
    assert device in found["HostConfig"]["Devices"]


async def test_inspect_shows_the_hosts_namespaces(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        options = service("\n".join(f"{name}: host" for name in NAMESPACES)).task.options
        container = await started(runtime, ground.spec(SLEEP, options=options))
        host = ground.client.api.inspect_container(container)["HostConfig"]
    assert dict.fromkeys(NAMESPACES, "host") == {
        name: host[key] for name, key in NAMESPACES.items()
    }


@pytest.mark.parametrize(
    ("option", "reason", "words"),
    [
        ("runtime: nowhere", Reason.CREATE_FAILED, "this node has no runtime nowhere"),
        ("gpus: all", Reason.START_FAILED, "this node has no driver for devices of the kind"),
        ("memswap_limit: 64m", Reason.CREATE_FAILED, "it needs a `mem_limit` as well"),
    ],
)
async def test_what_a_node_lacks_is_a_clear_refusal(
    ground: DockerGround, option: str, reason: Reason, words: str
) -> None:
    failure = await refusal(ground, ground.spec(SLEEP, options=service(option).task.options))
    assert reason is failure.reason
    assert words in failure.message


@pytest.mark.parametrize(
    ("logging", "options"),
    [
        ({"driver": "json-file"}, {"max-size": "1048576", "max-file": "2"}),
        ({"options": {"max-file": "5"}}, {"max-size": "1048576", "max-file": "5"}),
        ({"driver": "local"}, {}),  # this driver has limits of its own
    ],
)
async def test_a_log_has_a_limit_also_if_its_service_sets_none(
    ground: DockerGround, logging: dict[str, object], options: dict[str, str]
) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, options={"logging": logging}))
        held = runtime.board.look(T1)
        assert held is not None
        host = ground.client.api.inspect_container(held.runtime_id)["HostConfig"]
    assert options == host["LogConfig"]["Config"]


async def test_a_log_that_nobody_can_read_says_so(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, options={"logging": {"driver": "none"}}))
        with pytest.raises(RuntimeFailure, match="lets nobody read the output back"):
            async for _ in runtime.logs(T1, follow=False, tail=None, since_ms=0):
                pass


def test_what_an_older_engine_does_not_know_is_told() -> None:
    options = service("annotations: {a: b}").task.options
    assert () == unknown_to("1.43", options)
    assert ("`annotations` has no effect: the node's engine is older than 24",) == unknown_to(
        "1.41", options
    )


def test_shares_of_block_devices_and_gpus_have_the_engines_names() -> None:
    """Few hosts have them, so that an engine shows them."""
    given = "blkio_config: {weight: 300, device_read_bps: [{path: /dev/sda, rate: 1k}]}"
    config: dict[str, dict[str, object]] = {"HostConfig": {}}
    add_options(config, service(f"{given}\ngpus: [{{driver: nvidia, count: 2}}]").task.options)
    gpu = {"Driver": "nvidia", "Count": 2, "DeviceIDs": None, "Capabilities": [["gpu"]]}
    assert {
        "BlkioWeight": 300,
        "BlkioDeviceReadBps": [{"Path": "/dev/sda", "Rate": 1024}],
        "DeviceRequests": [{**gpu, "Options": {}}],
    } == config["HostConfig"]


@pytest.mark.parametrize("body", ["mac_address: M", "networks: {default: {mac_address: M}}"])
@pytest.mark.parametrize(("api_version", "is_in_network"), [("1.43", False), ("1.44", True)])
def test_a_hardware_address_stands_where_the_engine_looks_for_it(
    body: str, api_version: str, is_in_network: bool
) -> None:
    made = config_of(
        assignment(runs=service(body).task),
        {},
        traits=Traits(api_version=api_version),
        proxies={},
        log_bytes=1,
        files=Path("/run/files"),
    )
    (endpoint,) = made["NetworkingConfig"]["EndpointsConfig"].values()
    expected = (None, "M") if is_in_network else ("M", None)
    assert expected == (made.get("MacAddress"), endpoint.get("MacAddress"))


@pytest.mark.parametrize(
    ("mode", "networking"),
    [("bridge", {"EndpointsConfig": {"bridge": {"MacAddress": "M"}}}), ("none", None)],
)
def test_a_new_engine_gets_no_hardware_address_outside_a_network(mode, networking) -> None:
    made = config_of(
        assignment(runs=service(f"mac_address: M\nnetwork_mode: {mode}").task),
        {},
        traits=Traits(api_version="1.52"),
        proxies={},
        log_bytes=1,
        files=Path("/run/files"),
    )
    assert (None, networking) == (made.get("MacAddress"), made.get("NetworkingConfig"))


async def test_an_engine_gets_the_content_of_a_seccomp_profile(ground: DockerGround) -> None:
    files = {"all.json": '{"defaultAction": "SCMP_ACT_ALLOW"}'}
    options = service("security_opt: [seccomp=./all.json]", files=files).task.options
    expected = 'seccomp={"defaultAction":"SCMP_ACT_ALLOW"}'
    async with ground.running() as runtime:
        container = await started(runtime, ground.spec(SLEEP, options=options))
        host = ground.client.api.inspect_container(container)["HostConfig"]
    assert [expected] == host["SecurityOpt"]
    with pytest.raises(Invalid) as fault:
        service("security_opt: [seccomp=none.json]")
    assert "there is no seccomp profile `none.json`" in str(fault.value.details)


async def test_an_engine_takes_labelled_volumes_and_reserved_memory(ground: DockerGround) -> None:
    mount = Mount(kind=MountKind.VOLUME, source="labelled", target="/v", selinux="Z", no_copy=True)
    reserved = Resources(memory_bytes=64 << 20)
    async with ground.running() as runtime:
        spec = ground.spec(SLEEP, mounts=(mount,), reservations=reserved, unset_variables=("C",))
        found = ground.client.api.inspect_container(await started(runtime, spec))
    assert [("volume", "labelled", "/v")] == [
        (mount["Type"], mount["Name"], mount["Destination"]) for mount in found["Mounts"]
    ]
    assert 64 << 20 == found["HostConfig"]["MemoryReservation"]
    assert "C" in found["Config"]["Env"]


def test_a_health_check_leaves_what_is_not_written_to_the_image() -> None:
    task = service("healthcheck: {interval: 5s}").task
    made = config_of(
        assignment(runs=task),
        {},
        traits=Traits(api_version="1.44"),
        proxies={},
        log_bytes=1,
        files=Path("/run/files"),
    )
    zeros = dict.fromkeys(("Timeout", "Retries", "StartPeriod", "StartInterval"), 0)
    assert {"Test": [], "Interval": 5_000_000_000, **zeros} == made["Healthcheck"]
