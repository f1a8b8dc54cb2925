"""Tasks, and the progress of services, as Docker's clients see them."""

import json

import pytest
from attrs import evolve

from meshswarm.api.docker import tasks
from meshswarm.api.docker.endpoint import parse_filters
from meshswarm.api.docker.specs.shape import network_id
from meshswarm.api.docker.swarm import INIT_AT_MS
from meshswarm.api.docker.task_rows import TaskWriter, service_row, service_status
from meshswarm.model.docker_objects import DockerSwarm
from meshswarm.model.network import Network, NetworkUse, Port
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode
from meshswarm.model.task import DesiredState, Health, TaskState
from meshswarm.store.commands import RestartService, ScaleService
from tests.support import builders, fake_cluster

N1, N2 = builders.node("n1"), builders.node("n2")
WEB = builders.service(
    "shop_web",
    stack="shop",
    replicas=2,
    revision=2,
    networks=(NetworkUse(name="shop_default"),),
    ports=(Port(target=80), Port(target=81, published=81, is_ingress=True)),
)
JOB = builders.service("dump", mode=Mode.REPLICATED_JOB)
GONE = builders.service("shop_gone", stack="shop")
READY = builders.task(WEB, 1, N1, id="ready")
PUBLISHED = ("0.0.0.0:32768->80/tcp", "[::]:32768->80/tcp", "0.0.0.0:32769->81/tcp")
ROWS = [
    evolve(
        READY,
        addresses={"shop_default": "10.208.22.1"},
        status=evolve(READY.status, published=PUBLISHED, runtime_id="c1"),
    ),
    builders.task(WEB, 2, N2, id="warming", health=Health.STARTING),
    builders.task(WEB, 2, N2, TaskState.FAILED, id="old", revision=1, message='no "x"'),
    builders.task(JOB, 1, N1, TaskState.COMPLETE, id="done"),
    builders.task(GONE, 1, N1, id="stopping", desired=DesiredState.REMOVE),
    builders.task(GONE, 2, N1, TaskState.SHUTDOWN, id="stopped", desired=DesiredState.REMOVE),
]
NETWORK = Network(
    name="shop_default", pool="10.208.0.0/12", number=1, mtu=1400, services={WEB.id: "10.208.20.1"}
)
VIEW = builders.view([N1, N2], [WEB, JOB], ROWS)
VIEW = evolve(VIEW, networks=VIEW.networks.set(NETWORK.name, NETWORK))


def row(task_id):
    return json.loads(TaskWriter(VIEW).text(VIEW.tasks[task_id]))


def test_a_global_task_on_a_lost_node_is_not_offered_to_proxies():
    agent, lost = builders.service("agent", mode=Mode.GLOBAL), evolve(N2, state=NodeState.DOWN)
    rows = [builders.task(agent, 0, node, id=node.name) for node in (N1, lost)]
    view = builders.view([N1, lost], [agent], rows)
    shown = [json.loads(TaskWriter(view).text(task))["DesiredState"] for task in rows]
    assert ["running", "shutdown"] == shown
    counts = {"RunningTasks": 1, "DesiredTasks": 1, "CompletedTasks": 0}
    assert counts == service_status(view, agent)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, "done old ready stopping warming"),
        ({"service": ["shop_web"], "desired-state": ["running"]}, "ready warming"),
        ({"service": [WEB.id], "_up-to-date": ["true"]}, "ready warming"),
        ({"node": ["n2"]}, "old warming"),
        ({"name": ["shop_web.2"], "id": ["w", "r"]}, "warming"),
        ({"label": ["com.docker.stack.namespace=shop"]}, "old ready stopping warming"),
        ({"runtime": ["plugin"]}, ""),
    ],
)
def test_filters_choose_tasks(given, expected):
    rows = tasks.task_list(VIEW, parse_filters(json.dumps(given), tasks.FILTERS))
    assert expected.split() == sorted(json.loads(text)["ID"] for text in rows if text)


def test_proxies_and_scrapers_find_addresses_and_ports():
    task = row("ready")
    _, attachment = task["NetworksAttachments"]
    assert network_id("shop_default") == attachment["Network"]["ID"]
    assert ["10.208.22.1/20"] == attachment["Addresses"]
    port = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 32768, "PublishMode": "host"}
    assert {"Ports": [port]} == task["Status"]["PortStatus"]
    assert "c1" == task["Status"]["ContainerStatus"]["ContainerID"]
    virtual = {"NetworkID": network_id("shop_default"), "Addr": "10.208.20.1/20"}
    assert [virtual] == service_row(VIEW, WEB)["Endpoint"]["VirtualIPs"]


def test_tasks_that_still_stop_after_leave_are_not_part_of_the_next_swarm():
    swarm = DockerSwarm(posted=json.dumps({INIT_AT_MS: builders.NOW_MS}))
    after = evolve(VIEW, docker_swarms=VIEW.docker_swarms.set(swarm.name, swarm))
    old, new = (
        {json.loads(text)["ID"] for text in tasks.task_list(view, parse_filters("", ())) if text}
        for view in (VIEW, after)
    )
    assert {"stopping"} == old - new


def in_ingress(*, first=NodeState.READY, labels=(), networks=()):
    """Return the addresses in `ingress`: the service's, then those of three tasks."""
    nodes = [
        evolve(N1, address="192.0.2.1:4747", state=first),
        evolve(N2, address="[fd00::2]:4747"),
    ]
    port = Port(target=80, published=8080, is_ingress=True)
    web = builders.service("web", ports=(port,), networks=networks)
    web = evolve(web, spec=evolve(web.spec, labels=dict(labels)))
    rows = [
        builders.task(web, 1, N2),
        builders.task(web, 2, N2, health=Health.STARTING),
        builders.task(web, 3, N2, TaskState.FAILED),
    ]
    view, key = builders.view(nodes, [web], rows), network_id("ingress")
    virtual = service_row(view, web)["Endpoint"].get("VirtualIPs", ())
    shown = (
        json.loads(TaskWriter(view).text(task)).get("NetworksAttachments", ()) for task in rows
    )
    return [address["Addr"] for address in virtual if address["NetworkID"] == key] + [
        address.get("Addresses")
        for each in shown
        for address in each
        if address["Network"]["ID"] == key
    ]


def test_the_addresses_in_ingress_are_those_of_nodes_that_answer():
    assert ["192.0.2.1/32", ["fd00::2/128"], None, None] == in_ingress()
    assert "fd00::2/128" == in_ingress(first=NodeState.DOWN)[0]
    assert [] == in_ingress(networks=(NetworkUse(name="closed", internal=True),))


def test_traefik_gets_the_address_of_a_node_only_for_a_published_port_and_no_other_network():
    label = "traefik.http.services.web.loadbalancer.server.port"
    assert in_ingress() == in_ingress(labels={label: "8080"})
    assert [] == in_ingress(labels={label: "80"})
    assert [] == in_ingress(labels={label: "8080"}, networks=(NetworkUse(name="front"),))


def test_a_task_runs_only_once_it_is_healthy():
    states = [row(name)["Status"]["State"] for name in ("ready", "warming", "old")]
    assert ["running", "starting", "failed"] == states
    assert ('no "x"', "shutdown") == (row("old")["Status"]["Err"], row("old")["DesiredState"])
    assert {"RunningTasks": 1, "DesiredTasks": 2, "CompletedTasks": 0} == service_status(VIEW, WEB)


def test_the_tasks_of_a_job_begin_at_slot_0_and_name_their_iteration():
    task = row("done")
    assert (0, "complete") == (task.get("Slot", 0), task["DesiredState"])
    assert service_row(VIEW, JOB)["JobStatus"]["JobIteration"] == task["JobIteration"]
    assert 1 == service_status(VIEW, JOB)["CompletedTasks"]


def test_a_completed_rollout_is_not_shown_after_a_later_change():
    view = fake_cluster.with_stack(fake_cluster.cluster_of("n1"), fake_cluster.stack("a", web=1))
    key = view.service_ids["a_web"]
    view = fake_cluster.then(fake_cluster.running(view), RestartService(service_id=key))
    for _ in range(15):
        view = fake_cluster.running(view)
    assert "completed" == service_row(view, view.services[key])["UpdateStatus"]["State"]
    view = fake_cluster.then(view, ScaleService(service_id=key, replicas=2))
    assert "UpdateStatus" not in service_row(view, view.services[key])
