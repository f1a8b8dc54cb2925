"""Networks in a real engine: names resolve in them, and they come and go with their containers."""

import asyncio
import copy
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial

import docker
import pytest
from attrs import evolve
from docker.utils import version_lt

from meshswarm.agent.runtimes.docker import network_choice
from meshswarm.agent.runtimes.docker import networks as docker_networks
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.network import NetworkMode, NetworkUse
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment
from tests.agent.assignments import NODE, assignment
from tests.agent.ground import SLEEP, ended
from tests.docker.ground import DockerGround, started
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker

SHOP = NetworkUse(name="demo_default", aliases=("other-name",))


class NetworkGround(DockerGround):
    """Also removes what is left of its networks."""

    def networks(self) -> list[str]:
        """The names of this cluster's networks in the engine."""
        mine = {"label": f"io.meshswarm.cluster={self.cluster}"}
        return sorted(str(each.name) for each in self.client.networks.list(filters=mine))

    def close_containers(self) -> None:
        mine: dict[str, str | list[str] | bool] = {"label": f"io.meshswarm.cluster={self.cluster}"}
        for container in self.client.containers.list(all=True, filters=mine):
            container.remove(force=True, v=True)

    def close(self) -> None:
        self.close_containers()
        for name in self.networks():
            self.client.networks.get(name).remove()
        super().close()


@pytest.fixture
def ground() -> Iterator[NetworkGround]:
    ground = NetworkGround()
    yield ground
    ground.close()


def networks_of(ground: DockerGround, container: str) -> list[str]:
    """The engine's names of the networks of a container."""
    return list(ground.client.containers.get(container).attrs["NetworkSettings"]["Networks"])


def of(task_id: str, service: str, runs: TaskSpec) -> Assignment:
    return assignment(task_id, service=service, runs=runs, stack="demo")


@asynccontextmanager
async def sleeping(
    runtime: Runtime, ground: DockerGround, **changes: object
) -> AsyncIterator[Assignment]:
    """A task of service db that runs, and is cleared away at the end."""
    made = of("t1", "db", ground.spec(SLEEP, **changes))
    await runtime.prepare(made)
    await runtime.start(made.task.id)
    yield made
    await runtime.stop(made.task.id, kill=True)
    await ended(runtime, made.task.id)
    await runtime.remove(made.task.id)


async def output(runtime: Runtime, made: Assignment) -> list[str]:
    """What a task writes until it ends."""
    await runtime.prepare(made)
    await runtime.start(made.task.id)
    await ended(runtime, made.task.id)
    return [
        line.text
        async for lines in runtime.logs(made.task.id, follow=False, tail=None, since_ms=0)
        for line in lines
    ]


async def test_tasks_of_a_stack_find_each_other_as_with_compose(ground: NetworkGround) -> None:
    async with ground.running() as runtime, sleeping(runtime, ground, networks=(SHOP,)) as db:
        names = ("db", "demo_db", "demo-db-1", "other-name", db.task.name)
        names += ("db.demo", "tasks.db", "tasks.demo_db", "db.1", "db.1.demo")
        shell = "; ".join(f"ping -c1 -w5 {name} >/dev/null && echo {name}" for name in names)
        asks = of("t2", "web", ground.spec(shell, networks=(evolve(SHOP, aliases=()),)))
        assert list(names) == await output(runtime, asks)
        await runtime.remove(TaskId("t2"))


async def test_a_network_comes_with_the_first_task_and_goes_with_the_last(
    ground: NetworkGround,
) -> None:
    second = NetworkUse(name="demo_back", internal=True)
    assert [] == ground.networks()
    async with ground.running() as runtime:
        assert isinstance(runtime, DockerRuntime)
        made = of("t1", "db", ground.spec(SLEEP, networks=(SHOP, second)))
        await runtime.prepare(made)
        assert ["demo_back", "demo_default"] == ground.networks()
        await runtime.networks.sweep()  # as it does now and then
        assert 2 == len(ground.networks()), "a container that is to start needs them"
        await runtime.start(TaskId("t1"))
        back = ground.client.networks.get("demo_back")
        assert (True, "demo_back") == (
            back.attrs["Internal"],
            back.attrs["Labels"]["io.meshswarm.network"],
        )
        await runtime.stop(TaskId("t1"), kill=True)
        await ended(runtime)
        await runtime.networks.sweep()
        assert [] == ground.networks()


async def test_a_network_that_the_user_named_is_used_if_the_engine_has_it(
    ground: NetworkGround,
) -> None:
    name = f"taken-{ground.cluster}"
    foreign = ground.client.networks.create(name)
    try:
        async with ground.running() as runtime:
            assert isinstance(runtime, DockerRuntime)
            use = NetworkUse(name=name, internal=True)
            held = await runtime.prepare(of("t1", "db", ground.spec(SLEEP, networks=(use,))))
            said = f"the network {name} was there already, and stays as it is: "
            assert held.warning == f"{said}internal is false, not true"
            await runtime.start(TaskId("t1"))
            assert [name] == networks_of(ground, held.runtime_id)
            await runtime.stop(TaskId("t1"), kill=True)
            await ended(runtime)
            await runtime.networks.sweep()
            foreign.reload()
    finally:
        ground.close_containers()
        foreign.remove()


async def test_a_network_without_a_name_of_its_own_is_separate_from_what_the_engine_has(
    ground: NetworkGround,
) -> None:
    """Containers of an earlier `docker compose up` have the same names in that network."""
    name = f"demo_{ground.cluster}"
    foreign = ground.client.networks.create(name)
    try:
        async with (
            ground.running() as runtime,
            sleeping(runtime, ground, networks=(NetworkUse(name=name),)),
        ):
            assert [f"{name}.{NODE}"] == ground.networks()
    finally:
        foreign.remove()


async def test_stacks_share_a_network_that_one_of_them_makes(ground: NetworkGround) -> None:
    name = f"proxy-{ground.cluster}"
    shared = NetworkUse(name=name)
    shell = "ping -c1 -w5 db >/dev/null && echo db"
    web = of("t2", "web", ground.spec(shell, networks=(evolve(shared, external=True),)))
    async with ground.running() as runtime:
        with pytest.raises(RuntimeFailure) as failure:
            await runtime.prepare(web)
        assert Reason.NETWORK_FAILED is failure.value.reason
        assert failure.value.message == (
            f"the external network {name!r} does not exist on node {NODE}: first deploy the stack "
            f"that makes it, with a task on this node; or `docker network create {name}` there"
        )
        async with sleeping(runtime, ground, networks=(shared,)):
            assert [name] == ground.networks()
            assert ["db"] == await output(runtime, web)


async def test_a_network_of_an_earlier_release_is_used_until_its_containers_have_ended(
    ground: NetworkGround,
) -> None:
    name = f"proxy-{ground.cluster}"
    labels = {
        "io.meshswarm.cluster": ground.cluster,
        "io.meshswarm.node": NODE,
        "io.meshswarm.network": name,
    }
    older = ground.client.networks.create(f"{name}.{NODE}", labels=labels)
    held = ground.client.containers.run(
        IMAGE, ["/bin/sleep", "60"], detach=True, network=older.name, labels=labels
    )
    uses = [(NetworkUse(name=name, external=is_external),) for is_external in (False, True)]
    async with ground.running() as runtime:
        for number, networks in enumerate(uses):
            made = await runtime.prepare(
                of(f"t{number}", "web", ground.spec(SLEEP, networks=networks))
            )
            assert [older.name] == networks_of(ground, made.runtime_id)
            await runtime.remove(TaskId(f"t{number}"))
        held.remove(force=True)
        async with sleeping(runtime, ground, networks=uses[0]):
            assert [name] == ground.networks()


def test_only_one_of_two_nodes_makes_a_network_of_the_same_name(ground: NetworkGround) -> None:
    """Engines make both if they are asked at the same time, and then no container can join."""
    engines = [Engine(ground.host, 2) for _ in range(2)]
    fields = {"driver": "bridge", "labels": {"io.meshswarm.cluster": ground.cluster}}
    with ThreadPoolExecutor(2) as threads:
        for name in (f"{ground.cluster}-{number}" for number in range(8)):
            make = partial(docker_networks.make_alone, name=name, fields=fields)
            made = list(threads.map(make, engines))
            assert made.count(True) == ground.networks().count(name) <= 1
    for engine in engines:
        engine.close()


async def test_a_container_waits_until_its_network_is_the_only_one_of_that_name(
    ground: NetworkGround,
) -> None:
    if not version_lt(ground.client.api.api_version, "1.44"):
        pytest.skip("since version 25, an engine refuses a second network of the same name")
    name, labels = f"{ground.cluster}-twice", {"io.meshswarm.cluster": ground.cluster}
    ids: list[str] = []
    with ThreadPoolExecutor(4) as threads:
        while len(ids) < 2:
            make = partial(ground.client.api.create_network, name, labels=labels)
            ids += [future.result()["Id"] for future in [threads.submit(make) for _ in range(4)]]
    for network_id in ids[2:]:
        ground.client.api.remove_network(network_id)
    runs = ground.spec(SLEEP, networks=(NetworkUse(name=name, external=True),))
    async with ground.running() as runtime, asyncio.TaskGroup() as group:
        group.create_task(_removed_soon(ground, ids[1]), name="the other node")
        await started(runtime, runs)
    assert 1 == ground.networks().count(name)


async def _removed_soon(ground: NetworkGround, network: str) -> None:
    await asyncio.sleep(1)
    await asyncio.to_thread(ground.client.api.remove_network, network)


async def test_nodes_that_share_an_engine_share_a_network_until_none_needs_it(
    ground: NetworkGround,
) -> None:
    name = f"proxy-{ground.cluster}"
    uses = (NetworkUse(name=name),)
    db = of("t1", "db", ground.spec(SLEEP, networks=uses))
    web = of("t2", "web", ground.spec("ping -c1 -w30 db >/dev/null && echo db", networks=uses))
    other = copy.copy(ground)
    other.node = NodeId("other")
    async with ground.running() as first, other.running() as second:
        assert isinstance(first, DockerRuntime)
        assert isinstance(second, DockerRuntime)
        async with asyncio.TaskGroup() as group:
            group.create_task(first.prepare(db), name="first")
            group.create_task(second.prepare(web), name="second")
        await first.start(db.task.id)
        assert ["db"] == await output(second, web)
        await first.stop(db.task.id, kill=True)
        await ended(first)
        async with second.networks.promised(web):  # as while it pulls an image
            await first.remove(db.task.id)
            await second.remove(web.task.id)
            await first.networks.sweep()
            assert [name] == ground.networks()
        await first.networks.sweep()
        assert [] == ground.networks()


async def test_nodes_that_share_an_engine_share_a_network_with_an_address_range(
    ground: NetworkGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An engine has each address range only once."""
    monkeypatch.setattr(docker_networks, "LEAVES_S", 0.6)
    name, range_ = f"proxy-{ground.cluster}", {"subnet": "10.98.3.0/24"}
    labels = {
        "io.meshswarm.cluster": ground.cluster,
        "io.meshswarm.node": "other",
        "io.meshswarm.network": name,
    }
    pool = docker.types.IPAMConfig(pool_configs=[docker.types.IPAMPool(**range_)])
    ground.client.networks.create(name, labels=labels, ipam=pool)
    use = NetworkUse(name=name, ipam={"config": [range_]})
    async with ground.running() as runtime:
        held = await runtime.prepare(of("t1", "db", ground.spec(SLEEP, networks=(use,))))
        assert [name] == networks_of(ground, held.runtime_id)
        with pytest.raises(RuntimeFailure, match="overlap"):
            await runtime.prepare(
                of("t2", "c", ground.spec(SLEEP, networks=(evolve(use, internal=True),)))
            )


async def test_a_network_stays_for_a_task_that_will_start_again(ground: NetworkGround) -> None:
    """After a restart of the host, a task may come before the stack that makes its network."""
    async with ground.running() as runtime:
        assert isinstance(runtime, DockerRuntime)
        made = of("t1", "db", ground.spec("true", networks=(SHOP,)))
        task = made.task
        runtime.board.places = lambda: {(task.service_id, task.slot): {task.id}}
        await output(runtime, made)
        await runtime.networks.sweep()
        assert ["demo_default"] == ground.networks()
        runtime.board.places = lambda: {(task.service_id, task.slot): set()}
        await runtime.networks.sweep()
        assert [] == ground.networks()


async def test_a_container_may_have_no_network(ground: NetworkGround) -> None:
    async with ground.running() as runtime:
        runs = ground.spec("ls /sys/class/net", network_mode=NetworkMode.NONE)
        assert ["lo"] == await output(runtime, of("t1", "db", runs))


async def test_a_container_may_have_the_hosts_network(ground: NetworkGround) -> None:
    """It is not started: an engine keeps the host's namespace mounted from then on."""
    async with ground.running() as runtime:
        runs = ground.spec(SLEEP, network_mode=NetworkMode.HOST)
        held = await runtime.prepare(of("t1", "db", runs))
        made = ground.client.containers.get(held.runtime_id)
        assert "host" == made.attrs["HostConfig"]["NetworkMode"]


SUBNETS = [
    evolve(SHOP, ipam={"config": [{"subnet": subnet}]})
    for subnet in ("10.98.1.0/24", "10.98.2.0/24")
]


async def test_a_network_of_other_options_is_made_beside_the_one_that_is_needed(
    ground: NetworkGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_networks, "LEAVES_S", 0.6)
    made = of("t2", "web", ground.spec("true", networks=(SUBNETS[1],)))
    async with ground.running() as runtime:
        async with sleeping(runtime, ground, networks=(SUBNETS[0],)):
            held = await runtime.prepare(made)
            assert "" == held.warning
            assert ["demo_default", f"demo_default.{NODE}"] == ground.networks()
            assert [f"demo_default.{NODE}"] == networks_of(ground, held.runtime_id)
            back = await runtime.prepare(of("t3", "c", ground.spec("true", networks=SUBNETS[:1])))
            assert ["demo_default"] == networks_of(ground, back.runtime_id)
            await runtime.remove(TaskId("t3"))
        await runtime.remove(TaskId("t2"))
        await runtime.prepare(made)
        assert ["demo_default"] == ground.networks(), "nobody needed the others"


async def test_who_stays_in_an_outdated_network_is_told(
    ground: NetworkGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_networks, "LEAVES_S", 0.6)
    async with ground.running() as runtime, sleeping(runtime, ground, networks=SUBNETS[:1]):
        made = of("t2", "shop_web", ground.spec("true", networks=SUBNETS[1:]))
        held = await runtime.prepare(evolve(made, task=evolve(made.task, stack="shop")))
    assert held.warning == (
        "the network demo_default has new settings, and demo_db stays in the older one until it "
        "is renewed: `meshswarm service restart demo_db`"
    )


async def test_a_network_that_cannot_be_beside_the_older_one_is_refused(
    ground: NetworkGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_networks, "LEAVES_S", 0.6)
    other = evolve(SUBNETS[0], internal=True)
    made = of("t2", "web", ground.spec("true", networks=(other,)))
    async with ground.running() as runtime:
        async with sleeping(runtime, ground, networks=SUBNETS[:1]):
            with pytest.raises(RuntimeFailure) as failure:
                await runtime.prepare(made)
            assert Reason.NETWORK_FAILED is failure.value.reason
            assert "demo_default was made with other options" in failure.value.message
            assert "internal is false, not true" in failure.value.message
        await runtime.prepare(made)
        (network,) = ground.networks()
        assert ground.client.networks.get(network).attrs["Internal"]


async def test_changed_labels_of_a_network_are_told_by_name_until_it_is_made_anew(
    ground: NetworkGround,
) -> None:
    labelled = evolve(SHOP, labels={"team": "b"})
    async with ground.running() as runtime:
        async with sleeping(runtime, ground, networks=(SHOP,)):
            held = await runtime.prepare(of("t2", "web", ground.spec("true", networks=(labelled,))))
            said = "the network demo_default keeps its labels while containers are in it: "
            assert f"{said}team is unset, not `b`" == held.warning
            await runtime.remove(TaskId("t2"))
        held = await runtime.prepare(of("t3", "web", ground.spec("true", networks=(labelled,))))
        assert "" == held.warning
        (network,) = ground.networks()
        assert "b" == ground.client.networks.get(network).attrs["Labels"]["team"]


async def test_a_task_waits_for_its_predecessor_to_leave_an_outdated_network(
    ground: NetworkGround,
) -> None:
    made = of("t2", "web", ground.spec("true", networks=(evolve(SHOP, internal=True),)))
    async with ground.running() as runtime, asyncio.TaskGroup() as group:
        async with sleeping(runtime, ground, networks=(SHOP,)):
            waiting = group.create_task(runtime.prepare(made), name="prepare")
        await waiting
        (network,) = ground.networks()
        assert ground.client.networks.get(network).attrs["Internal"]


def test_a_network_differs_in_what_is_asked_for() -> None:
    found = {
        "Driver": "bridge",
        "Internal": False,
        "EnableIPv6": False,
        "Options": {"com.docker.network.enable_ipv4": "true"},
        "IPAM": {"Config": [{"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.1"}]},
    }
    assert [] == network_choice.differences_of(SHOP, found)
    pool = {"config": [{"subnet": "10.1.0.0/24"}]}
    assert [] == network_choice.differences_of(evolve(SHOP, ipam=pool), found)
    other = evolve(SHOP, driver="macvlan", ipv6=True, ipam={"config": [{"subnet": "10.2.0.0/24"}]})
    assert [
        "driver is bridge, not macvlan",
        "enable_ipv6 is false, not true",
        "subnet is 10.1.0.0/24, not 10.2.0.0/24",
    ] == network_choice.differences_of(other, found)


def test_options_that_the_engine_adds_do_not_outdate_a_network_made_for_these_settings() -> None:
    asked = evolve(SHOP, driver_options={"com.docker.network.bridge.enable_icc": "true"})
    found = {
        "Driver": "bridge",
        "Internal": False,
        "Created": "2026-12-01",
        "Options": {**asked.driver_options, "com.docker.network.driver.mtu": "1450"},
        "Labels": network_choice.fields_of(asked, {})["labels"],
    }
    assert found is network_choice.best_of(asked, [found])
    assert network_choice.best_of(SHOP, [found]) is None, "the file has lost an option"
