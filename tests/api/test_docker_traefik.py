"""A real Traefik reads services, labels and addresses from Docker's API."""

import asyncio
import subprocess
from contextlib import suppress

import httpx2
import pytest
from attrs import evolve

from meshswarm.model.network import DEFAULT_POOL, Wire
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import TaskState, TaskStatus
from meshswarm.store.commands import RegisterNode, ReportTasks, SetNodeState, TaskReport
from tests.api.test_docker_swarm import one_node
from tests.support.http_api import free_address
from tests.support.managers import until
from tests.support.patience import PATIENCE_S
from tools.with_engine import traefik

WEB = {
    "Name": "web",
    "Labels": {
        "traefik.http.routers.web.rule": "Host(`shop.test`)",
        "traefik.http.services.web.loadbalancer.server.port": "8000",
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}, "Networks": [{"Target": "front"}]},
    "EndpointSpec": {"Mode": "vip"},
}


async def run_web(manager, backend, http):
    """Let the manager's node report two running tasks, and return their addresses."""
    node = backend.view.nodes[manager.keys.id]
    wire = Wire(address="192.0.2.7", pool=DEFAULT_POOL, mtu=1_400)
    facts = evolve(node.description, wire=wire, runtimes=(RuntimeKind.DOCKER,))
    fields = {"name": node.name, "role": NodeRole.MANAGER, "address": node.address, "labels": {}}
    await manager.propose(RegisterNode(node_id=node.id, incarnation=2, description=facts, **fields))
    await manager.propose(SetNodeState(node_id=node.id, state=NodeState.READY, message=""))
    await http.post("/networks/create", json={"Name": "front", "Driver": "overlay"})
    await http.post("/services/create", json=WEB)
    await until(lambda: 2 == sum(bool(task.addresses) for task in backend.view.tasks.values()))
    running = TaskStatus(state=TaskState.RUNNING, runtime_id="c0")
    reports = tuple(TaskReport(task_id=key, status=running) for key in backend.view.tasks)
    await manager.propose(ReportTasks(node_id=node.id, reports=reports))
    return [task.addresses["front"] for task in backend.view.tasks.values()]


@pytest.mark.traefik
async def test_traefik_routes_a_service_to_the_addresses_of_its_tasks(tmp_path):
    address = free_address()
    async with one_node(tmp_path) as (manager, backend, http):
        addresses = await run_web(manager, backend, http)
        command = [
            traefik(),
            f"--providers.swarm.endpoint=unix://{backend.settings.http_socket}",
            f"--entrypoints.traefik.address={address}",
            "--api.insecure",
            "--global.checknewversion=false",
        ]
        process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL)
        try:
            seen = await configuration_of(address)
        finally:
            process.kill()
            await process.wait()
    assert "Host(`shop.test`)" == seen["routers"]["web@swarm"]["rule"]
    servers = seen["services"]["web@swarm"]["loadBalancer"]["servers"]
    assert {f"http://{address}:8000" for address in addresses} == {
        server["url"] for server in servers
    }


async def configuration_of(address):
    async with httpx2.AsyncClient(trust_env=False) as proxy, asyncio.timeout(PATIENCE_S):
        while True:
            with suppress(httpx2.ConnectError):  # it is still starting
                answer = await proxy.get(f"http://{address}/api/rawdata")
                if "web@swarm" in answer.text:
                    return answer.json()
            await asyncio.sleep(0.05)
