"""Tied services start, stay and move together."""

import pytest
from attrs import evolve

from meshswarm.control.scheduling.rebalance import plan
from meshswarm.model.task import Reason, TaskState, TaskStatus
from meshswarm.store.commands import PutStack, ReportTasks, TaskReport
from tests.support.one_host import Hosts, docker_node, on, stack_of

SUBNET = "networks: {default: {ipam: {config: [{subnet: 172.28.5.0/24}]}}}"
WITH_VOLUME = f"{SUBNET}\nvolumes: {{data: {{}}}}"
DB = "volumes: ['data:/data']"
PROXY = "networks: {proxy: {external: true}}"


@pytest.fixture
def hosts():
    return Hosts()


def test_all_tasks_of_a_group_start_on_one_node_and_are_not_rebalanced(hosts):
    hosts.deploy(SUBNET, web="deploy: {replicas: 3}", db="", cache="")
    assert len(hosts.where()) == 1
    assert plan(hosts.view, hosts.now_ms) == ()


def test_the_constraint_of_one_member_leads_all(hosts):
    hosts.deploy(SUBNET, web="", db=on("c"), cache="")
    assert hosts.where() == {"c"}


def test_the_group_takes_the_node_on_which_all_of_it_fits():
    hosts = Hosts(docker_node("a", cpus=2), docker_node("b", cpus=4))
    needs = "deploy: {resources: {reservations: {cpus: '1.5'}}}"
    hosts.deploy(SUBNET, web=needs, db=needs)
    assert hosts.where() == {"b"}


def test_a_later_stack_joins_the_users_of_a_network_by_hand(hosts):
    hosts.deploy(PROXY, "edge", proxy=f"networks: [proxy], {on('b')}")
    hosts.deploy(PROXY, "shop", web="networks: [proxy], deploy: {replicas: 2}")
    assert hosts.where() == {"b"}


@pytest.mark.parametrize("leave", [Hosts.drain, Hosts.lose])
def test_a_group_without_data_leaves_a_node_together(hosts, leave):
    hosts.deploy(SUBNET, web="deploy: {replicas: 2}", db="", cache="")
    (first,) = hosts.where()
    leave(hosts, first)
    (second,) = hosts.where()
    assert second not in (first, None)


@pytest.mark.parametrize("leave", [Hosts.drain, Hosts.lose])
def test_a_group_stays_with_the_data_of_a_member(hosts, leave):
    hosts.deploy(WITH_VOLUME, web="", db=DB)
    (first,), tasks = hosts.where(), set(hosts.view.tasks)
    leave(hosts, first)
    assert (hosts.where(), set(hosts.view.tasks)) == ({first}, tasks)
    assert "it runs with shop_db, since they are in the network" in hosts.why("shop_web")


def test_a_new_constraint_of_one_member_moves_the_others(hosts):
    hosts.deploy(SUBNET, web=on("a"), db="", cache="")
    hosts.deploy(SUBNET, web=on("c"), db="", cache="")
    assert hosts.where() == {"c"}


def test_services_that_ran_apart_meet_at_the_data_once_they_are_tied(hosts):
    hosts.deploy("volumes: {data: {}}", web="", db=DB, cache="")
    home = hosts.where("db")
    assert len(hosts.where()) == 3
    hosts.deploy(WITH_VOLUME, web="", db=DB, cache="")
    assert hosts.where() == home


def test_a_tie_that_no_node_can_keep_strands_no_task(hosts):
    hosts.deploy(SUBNET, web=on("a"), db=on("b"))
    assert (hosts.where("web"), hosts.where("db")) == ({"a"}, {"b"})


def test_a_member_without_room_waits_and_says_for_whom():
    hosts = Hosts(docker_node("a", cpus=1), docker_node("b", cpus=4))
    hosts.deploy(SUBNET, db=on("a"), web="deploy: {resources: {reservations: {cpus: '2'}}}")
    assert hosts.where("web") == {None}
    assert "that can only be on a, which has fewer than 2 CPUs unreserved" in hosts.why("shop_web")


def test_a_group_moves_on_until_it_finds_the_network_that_one_node_has(hosts):
    stack = stack_of(PROXY, web="networks: [proxy]", proxy="networks: [proxy]")
    hosts.propose(PutStack(spec=stack))
    rejected = TaskStatus(state=TaskState.REJECTED, reason=Reason.NETWORK_FAILED)
    for _ in range(40):
        hosts.now_ms += 1_000
        hosts.control()
        for task in hosts.movable()[:1]:
            if task.node_id == hosts.row("c").id:
                hosts.step(task)
            else:
                report = TaskReport(task_id=task.id, status=evolve(rejected, since_ms=hosts.now_ms))
                hosts.propose(ReportTasks(node_id=task.node_id, reports=(report,)))
    hosts.settle()
    assert hosts.where() == {"c"}
