"""The metrics, the discovery of targets, and the Grafana board."""

import json
import re
from pathlib import Path

import httpx2
from attrs import evolve
from prometheus_client.parser import text_string_to_metric_families

from meshswarm.api.metrics import routes
from meshswarm.api.metrics.routes import PREFIX, ROLES, Query, group_of
from meshswarm.api.metrics.table import OF_CLUSTER, SECTIONS, Facts, exposition
from meshswarm.model.network import Network, NetworkUse, Port, Protocol
from meshswarm.model.node import NodeDescription, NodeRole, NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.task import TaskState
from meshswarm.store.commands import PutService, RegisterNode
from meshswarm.store.topics.jobs import RunJob
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.http_api import free_address, on_socket, serving
from tests.support.jobs import MINUTE, START_MS, JobCluster, job_spec
from tests.support.managers import idle_service, managers, until

METRICS = {metric.name: metric for section in SECTIONS.values() for metric in section}
BOARD = json.loads((Path(__file__).parents[2] / "config" / "grafana.json").read_text())


def parsed(text):
    """The values by `NAME LABEL ...`, without the prefix and with the labels' values only."""
    samples = [
        sample for family in text_string_to_metric_families(text) for sample in family.samples
    ]
    found = {
        " ".join(
            [sample.name.removeprefix("meshswarm_"), *filter(None, sample.labels.values())]
        ): sample.value
        for sample in samples
    }
    assert len(samples) == len(found)
    return found


def scraped(state):
    metrics = [metric for section in OF_CLUSTER.values() for metric in section]
    return parsed(exposition(metrics, Facts("prod", {}, state, state.clock_ms)).decode())


def has(found, expected):
    assert expected == {key: found.get(key) for key in expected}


def test_nodes_services_and_rollouts_are_counted():
    up, down = node("a"), node("b", state=NodeState.DOWN)
    web = service("web", replicas=3, reservations=Resources(nano_cpus=500_000_000))
    tasks = [task(web, 1, up, attempt=2), task(web, 2, down), task(web, 3)]
    changed = PutService(spec=evolve(web.spec, task=evolve(web.spec.task, command=("new",))))
    expected = {
        "nodes ready": 1,
        "nodes down": 1,
        "node_ready b": 0,
        "node_cpu_reserved_cores a": 0.5,
        "tasks running": 2,
        "tasks failed": 0,
        "tasks_unplaced": 1,
        "service_replicas_desired web": 3,
        "service_replicas_running web": 1,
        "service_replicas_waiting web": 1,
        "service_recent_restarts web": 2,
        "service_revision web": 2,
        "service_run_failed web": None,
        "rollout_info updating web": 1,
        "rollout_failed web": 0,
        "rollout_start_timestamp_seconds web": NOW_MS / 1_000,
        "alert_firing node_lost false b": 1,
    }
    has(scraped(commit(view([up, down], [web], tasks), changed).view), expected)


def test_a_job_has_one_series_however_many_runs_it_has():
    jobs = JobCluster(job_spec(schedule=None))
    for minute, end in enumerate((TaskState.COMPLETE, TaskState.FAILED), start=1):
        jobs.propose(RunJob(job_id=jobs.job().id))
        jobs.at(minute * MINUTE)
        jobs.end(end)
    expected = {
        "services": 0,
        "job_runs_total s_job s": 2,
        "job_failed s_job s": 1,
        "job_last_duration_seconds s_job s": 60,
        "job_last_success_timestamp_seconds s_job s": (START_MS + MINUTE) / 1_000,
    }
    has(scraped(jobs.view), expected)


def test_the_series_do_not_depend_on_the_tasks():
    up, web = node("a"), service("web")
    many = [task(web, slot, up) for slot in range(1, 200)]
    assert scraped(view([up], [web])).keys() == scraped(view([up], [web], many)).keys()


async def test_a_manager_answers_without_a_quorum_and_only_with_a_login(tmp_path, monkeypatch):
    monkeypatch.setattr(routes, "TARGETS_AT_ONCE", 2)
    async with managers(tmp_path, count=2) as cluster:
        (first, second), address = cluster.members, free_address()
        async with serving(first, listen=address) as backend, on_socket(backend) as http:
            await first.read()
            has(parsed((await http.get("/metrics")).text), {"raft_has_leader": 1, "services": 0})
            assert [] == (await http.get("/discovery/nodes")).json()
            await first.propose(idle_service("web"))
            for n in range(3):
                facts = NodeDescription(addresses=(f"10.0.0.{n}",))
                known = {"address": "", "incarnation": 1, "labels": {}, "description": facts}
                await first.propose(
                    RegisterNode(node_id=f"id{n}", name=f"w{n}", role=NodeRole.WORKER, **known)
                )
            await first.read()
            await second.stop()
            await until(lambda: not first.follows)

            answer = await http.get("/metrics")
            assert "gzip" == answer.headers["content-encoding"]
            has(parsed(answer.text), {"raft_has_leader": 0, "raft_voters": 2, "services": 1})
            assert METRICS.keys() == set(re.findall(r"# TYPE (meshswarm_\w+)", answer.text))
            assert set(re.findall(r"process_\w+", json.dumps(BOARD))) <= parsed(answer.text).keys()
            groups = (await http.get("/discovery/nodes?port=9100")).json()
            assert [[f"10.0.0.{n}:9100"] for n in range(3)] == [
                group["targets"] for group in groups
            ]
            wrong = ("pods", "nodes?port=0", "nodes?port=²", "nodes?prot=1")
            answers = [await http.get(f"/discovery/{path}") for path in wrong]
            assert [404, 400, 400, 400] == [answer.status_code for answer in answers]
            async with httpx2.AsyncClient(trust_env=False) as stranger:
                for path in ("metrics", "discovery/tasks"):
                    assert 401 == (await stranger.get(f"http://{address}/{path}")).status_code


def shop():
    host = node("a", labels={"rack.id": "r1"})
    host = evolve(host, description=evolve(host.description, addresses=("fd00::1",)))
    ports = (Port(target=80), Port(target=53, published=53, protocol=Protocol.UDP))
    web = service("s_web", stack="s", networks=(NetworkUse(name="s_net"),), ports=ports)
    web = evolve(web, spec=evolve(web.spec, labels={"prometheus-job": "shop"}))
    running = evolve(task(web, 1, host), addresses={"s_net": "10.1.0.5"})
    status = evolve(running.status, published=("0.0.0.0:30001->80/tcp", "0.0.0.0:53->53/udp"))
    ended = evolve(task(web, 2, host, TaskState.LOST), addresses={"s_net": "10.1.0.6"})
    state = view([host], [web], [evolve(running, status=status), ended, task(web, 3)])
    services = {web.id: "10.1.0.2"}
    network = Network(name="s_net", pool="10.128.0.0/10", number=1, mtu=1400, services=services)
    return evolve(state, networks=state.networks.set("s_net", network))


def targets(role, **query):
    groups = map(group_of, ROLES[role](shop(), Query(**query)))
    return {group["targets"][0]: group["labels"] for group in groups}


def test_targets_have_the_labels_of_swarms_discovery():
    found = targets("tasks", port=9100)
    assert ["[fd00::1]:30001", "10.1.0.5:9100"] == list(found)
    expected = {
        "task_id": "s_web-1",
        "task_slot": "1",
        "task_state": "running",
        "task_desired_state": "running",
        "service_name": "s_web",
        "service_mode": "replicated",
        "service_label_prometheus_job": "shop",
        "service_label_com_docker_stack_namespace": "s",
        "node_hostname": "a",
        "node_label_rack_id": "r1",
        "node_platform_architecture": "x86_64",
        "network_name": "s_net",
    }
    has(found["10.1.0.5:9100"], {PREFIX + key: text for key, text in expected.items()})
    assert "host" == found["[fd00::1]:30001"][PREFIX + "task_port_publish_mode"]
    assert ["10.1.0.2:80"] == list(targets("services"))
    leader = targets("nodes", leader="id-a")["[fd00::1]:80"]
    assert "true" == leader[PREFIX + "node_manager_leader"]


def test_labels_choose_targets():
    asked = ("prometheus-job", "prometheus-job=shop", "prometheus-job=", "rack.id")
    assert [2, 2, 0, 0] == [len(targets("tasks", labels=(mount,))) for mount in asked]
    assert [0, 0, 0, 1] == [len(targets("nodes", labels=(mount,))) for mount in asked]


def test_each_query_of_the_board_names_metrics_and_labels_that_exist():
    asked = [target for panel in BOARD["panels"] for target in panel.get("targets", ())]
    asked += [{"expr": v["query"]} for v in BOARD["templating"]["list"] if v["type"] == "query"]
    assert len(asked) > 20
    for mount in asked:
        query, known = mount["expr"], {"job", "instance"}
        named = re.findall(r"\b((?:meshswarm|process)_\w+)(?:\{(.*?)\})?", query)
        assert named, query
        assert len(re.findall(r"\w\{", query)) <= len(named), query
        for name, matchers in named:
            labels = () if name.startswith("process_") else METRICS[name].labels
            assert set(re.findall(r"(\w+)[=!]", matchers)) <= {"job", *labels}, query
            known |= set(labels)
        used = re.findall(r"(?:by|on) \((.*?)\)", query)
        used += re.findall(r"\{\{(\w+)\}\}", mount.get("legendFormat", ""))
        assert {label for some in used for label in some.split(", ")} <= known, query
