"""Co-located services start, stay and move together."""

import cProfile

import pytest
from attrs import evolve

from meshswarm.control.colocation.groups import groups_in, obstacle
from meshswarm.control.scheduling.rebalance import plan
from meshswarm.model.task import Reason, TaskState, TaskStatus
from meshswarm.store.commands import PutStack, RemoveStack, ReportTasks, TaskReport
from meshswarm.store.topics.nodes import AnnounceShutdown
from tests.support.one_host import Hosts, docker_node, on, stack_of

SUBNET = "networks: {default: {ipam: {config: [{subnet: 172.28.5.0/24}]}}}"
WITH_VOLUME = f"{SUBNET}\nvolumes: {{data: {{}}}}"
DB = "volumes: ['data:/data']"
PROXY = "networks: {proxy: {external: true}}"


def shut_down(hosts, name):
    node = hosts.view.node_named(name)
    hosts.propose(AnnounceShutdown(node_id=node.id, incarnation=node.incarnation))
    hosts.settle()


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


@pytest.mark.parametrize("leave", [Hosts.drain, Hosts.lose, shut_down])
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


def test_a_group_stays_with_its_data_when_the_host_shuts_down(hosts):
    hosts.deploy(WITH_VOLUME, web="", db=DB)
    (first,), tasks = hosts.where(), set(hosts.view.tasks)
    shut_down(hosts, first)
    assert (hosts.where(), set(hosts.view.tasks)) == ({first}, tasks)


def test_a_new_constraint_of_one_member_moves_the_others(hosts):
    hosts.deploy(SUBNET, web=on("a"), db="", cache="")
    hosts.deploy(SUBNET, web=on("c"), db="", cache="")
    assert hosts.where() == {"c"}


def test_services_that_ran_apart_meet_at_the_data_once_they_are_colocated(hosts):
    hosts.deploy("volumes: {data: {}}", web="", db=DB, cache="")
    home = hosts.where("db")
    assert len(hosts.where()) == 3
    hosts.deploy(WITH_VOLUME, web="", db=DB, cache="")
    assert hosts.where() == home


def test_a_colocation_that_no_node_can_keep_strands_no_task(hosts):
    hosts.deploy(SUBNET, web=on("a"), db=on("b"))
    assert (hosts.where("web"), hosts.where("db")) == ({"a"}, {"b"})


def test_a_member_without_capacity_waits_and_says_for_whom():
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


def test_a_member_that_no_node_suits_does_not_scatter_the_others(hosts):
    hosts.deploy(SUBNET, web="", cache="", worker="", db=on("not-yet-there"))
    assert (len(hosts.where("web", "cache", "worker")), hosts.where("db")) == (1, {None})


def test_a_member_whose_constraint_excludes_the_data_keeps_running(hosts):
    top = f"{PROXY}\nvolumes: {{data: {{}}}}"
    hosts.deploy(top, app=f"{DB}, networks: [proxy], {on('a')}")
    hosts.deploy(top, app=f"{DB}, networks: [proxy]")
    hosts.deploy(PROXY, "edge", proxy=f"networks: [proxy], {on('c')}")
    assert (hosts.where("app"), hosts.where("proxy")) == ({"a"}, {"c"})
    assert not hosts.view.leaving


def test_no_task_moves_for_a_group_whose_data_is_on_several_nodes(hosts):
    top, free = f"{PROXY}\nvolumes: {{one: {{}}, two: {{}}}}", "meshswarm.together: 'false'"

    def deploy(labels):
        rest = f"networks: [proxy], deploy: {{labels: {{{labels}}}}}"
        hosts.deploy(
            top, x=f"volumes: ['one:/d'], {rest}", y=f"volumes: ['two:/d'], {rest}", z=rest
        )

    deploy(free)
    tasks = set(hosts.view.tasks)
    deploy("")
    assert (len(hosts.where()), set(hosts.view.tasks)) == (3, tasks)


def test_a_new_member_avoids_a_lost_node_if_the_data_is_on_several(hosts):
    top = f"{PROXY}\nvolumes: {{data: {{}}}}"
    for name in "ab":
        hosts.deploy(top, name, app=f"{DB}, {on(name)}")
        hosts.deploy(top, name, app=f"{DB}, networks: [proxy]")
    hosts.lose("a")
    hosts.propose(PutStack(spec=stack_of(PROXY, web="networks: [proxy]")))
    hosts.control()
    assert hosts.where("web") == {"b"}


@pytest.mark.parametrize("db", ["adb", "zdb"])
def test_a_group_returns_to_the_external_volume_of_any_member(hosts, db):
    top = f"{SUBNET}\nvolumes: {{data: {{external: true}}}}"
    others = {f"web{number}": "" for number in range(5)}
    hosts.deploy(top, **others, **{db: f"{DB}, {on('c')}"})
    hosts.propose(RemoveStack(name="shop"))
    hosts.settle()
    hosts.deploy(top, **others, **{db: DB})
    assert hosts.where() == {"c"}


HOST_PORT = "ports: [{target: 80, published: 80, mode: host}]"


@pytest.mark.parametrize(
    ("services", "words"),
    [
        ({"web": f"{HOST_PORT}, deploy: {{replicas: 2}}", "db": ""}, "each replica of shop_web"),
        ({"web": HOST_PORT, "db": HOST_PORT}, "shop_db and shop_web both need port 80"),
        (
            {
                "web": "deploy: {placement: {max_replicas_per_node: 1}}, x-meshswarm: "
                "{autoscale: {min: 1, max: 3, target: {cpu: 70%}}}",
                "db": "",
            },
            "`max_replicas_per_node` spreads shop_web",
        ),
    ],
)
def test_tasks_that_cannot_share_a_node_are_an_obstacle(hosts, services, words):
    hosts.deploy(SUBNET, **services)
    assert words in obstacle(groups_in(hosts.view)["shop_web"], hosts.view.nodes.values())
    assert None not in hosts.where()


def test_a_task_leaves_a_drained_node_once_its_colocation_with_the_data_ends(hosts):
    hosts.deploy(WITH_VOLUME, web="", cache="", db=DB)
    (first,) = hosts.where()
    hosts.drain(first)
    free = "x-meshswarm: {placement: {together: false}}"
    hosts.deploy(WITH_VOLUME, web="", cache="", db=f"{DB}, {free}")
    assert first not in hosts.where("web", "cache")


@pytest.mark.parametrize("body", ["networks: [proxy], ", ""])
def test_the_work_grows_with_the_number_of_colocated_services(body):
    def calls(size):
        hosts, profile = Hosts(), cProfile.Profile()
        services = {f"s{n}": f"{body}volumes: ['/srv/{n // 2}:/d']" for n in range(size)}
        hosts.propose(PutStack(spec=stack_of(PROXY, **services)))
        profile.runcall(hosts.control)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(80) < 5 * calls(20)


def with_path_on(hosts, nodes, *, is_late):
    """Let agents work; only these nodes have the path of `db`, which may be the last to start."""
    for _ in range(60):
        hosts.now_ms += 3_000
        hosts.control()
        others = [task for task in hosts.movable() if task.service_name != "shop_db"]
        for task in others if is_late and others else hosts.movable():
            is_missing = task not in others and hosts.view.nodes[task.node_id].name not in nodes
            if is_missing and task.is_live:
                hosts.report(task, TaskState.REJECTED, Reason.MOUNT_FAILED)
            else:
                hosts.step(task)


@pytest.mark.parametrize("is_late", [False, True])
def test_a_group_follows_a_member_to_the_only_node_with_its_path(hosts, is_late):
    hosts.propose(PutStack(spec=stack_of(SUBNET, web="", cache="", db="volumes: ['/m:/m:ro']")))
    with_path_on(hosts, "c", is_late=is_late)
    assert hosts.where() == {"c"}


def test_a_path_that_no_node_has_moves_no_other_member(hosts):
    hosts.deploy(SUBNET, web="", cache="")
    first = hosts.where()
    for user in ("one", "two"):
        stack = stack_of(SUBNET, web=f"user: {user}", cache="", db="volumes: ['/typo:/m:ro']")
        hosts.propose(PutStack(spec=stack))
        with_path_on(hosts, "", is_late=False)
        assert hosts.where("web", "cache") == first
    hosts.deploy(SUBNET, web="user: two", cache="", db="")
    assert hosts.where() == first


def test_members_that_found_their_network_on_different_nodes_meet_again(hosts):
    hosts.propose(PutStack(spec=stack_of(PROXY, web="networks: [proxy]", app="networks: [proxy]")))
    rejected = TaskStatus(state=TaskState.REJECTED, reason=Reason.NETWORK_FAILED)
    for turn in range(40):
        hosts.now_ms += 600_000
        hosts.control()
        if turn > 10 and len(hosts.where()) == 2:
            break  # each has tried every node, and now the user creates the network on all
        task = min(hosts.movable(), key=lambda task: task.created_at_ms, default=None)
        if task is not None:
            report = TaskReport(task_id=task.id, status=evolve(rejected, since_ms=hosts.now_ms))
            hosts.propose(ReportTasks(node_id=task.node_id, reports=(report,)))
    assert len(hosts.where()) == 2
    hosts.now_ms += 600_000
    hosts.settle()
    assert len(hosts.where()) == 1
