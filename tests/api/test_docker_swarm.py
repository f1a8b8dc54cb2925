"""`docker swarm` and `docker node` against a real manager."""

from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.cluster.keys.data_protection import key_id_of
from meshswarm.cluster.members.join_token import token_in
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.formats import pasted_line
from meshswarm.ids import node_id_of
from meshswarm.mesh import keys
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.store.commands import PutConfig, RegisterNode, RemoveService
from meshswarm.store.topics.cluster import LockCluster
from meshswarm.store.topics.members import ImportMembers, NewMember
from tests.support.http_api import on_socket, serving
from tests.support.managers import FAST, idle_service, managers, until
from tests.support.patience import PATIENCE_S

PATIENT = evolve(
    FAST,
    liveness=LivenessPolicy(suspect_ms=600_000, down_ms=900_000),
    proposal_timeout_s=PATIENCE_S,
)
"""No agent runs here, and the nodes must not go down."""

LOCKED = {"EncryptionConfig": {"AutoLockManagers": True}}


async def register(manager, name, public_key, role, address=""):
    node_id = node_id_of(public_key)
    member = NewMember(
        id=node_id, name=name, role=MemberRole(role.value), public_key=public_key, address=address
    )
    await manager.propose(ImportMembers(members=(member,)))
    description = NodeDescription(addresses=("192.0.2.7",), meshswarm_version="0.6.0")
    fields = {"address": address, "incarnation": 1, "labels": {}, "description": description}
    await manager.propose(RegisterNode(node_id=node_id, name=name, role=role, **fields))


@asynccontextmanager
async def one_node(tmp_path):
    async with (
        managers(tmp_path, count=1, settings=PATIENT) as cluster,
        serving(manager := cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        await register(
            manager, manager.name, manager.keys.public, NodeRole.MANAGER, manager.address
        )
        yield manager, backend, http


async def update(http, spec, **flags):
    version = (await http.get("/swarm")).json()["Version"]["Index"]
    return await http.post("/swarm/update", params={"version": version, **flags}, json=spec)


async def state_of(http):
    return (await http.get("/info")).json()["Swarm"]["LocalNodeState"]


async def test_leaving_by_force_empties_a_cluster_of_one_node_until_init(tmp_path):
    async with one_node(tmp_path) as (manager, backend, http):
        await manager.propose(idle_service("web"))
        await manager.propose(PutConfig(name="site", data=b"x"))
        await manager.propose(await backend.client_of(LOCAL_ADMIN).sealed("password", b"x"))
        await http.post("/networks/create", json={"Name": "front", "Driver": "overlay"})
        members = backend.view.members
        for path in ("init", "join", "leave"):
            assert 503 == (await http.post(f"/swarm/{path}")).status_code
        assert 1 == len(backend.view.services)

        assert 200 == (await http.post("/swarm/leave?force=1")).status_code
        view = backend.view
        assert not any((view.services, view.configs, view.secrets, view.declared_networks))
        assert (members, "inactive") == (view.members, await state_of(http))
        assert "inactive" == (await http.get("/_ping")).headers["swarm"]
        for path in ("/swarm", "/nodes"):
            assert 503 == (await http.get(path)).status_code

        body = {
            "SubnetSize": 26,
            "Spec": {"Raft": {"SnapshotInterval": 5}},
            "ForceNewCluster": True,
        }
        assert manager.keys.id == (await http.post("/swarm/init", json=body)).json()
        swarm = (await http.get("/swarm")).json()
        assert (26, 5) == (swarm["SubnetSize"], swarm["Spec"]["Raft"]["SnapshotInterval"])


async def test_a_service_from_meshswarm_makes_the_swarm_active_for_good(tmp_path):
    async with one_node(tmp_path) as (manager, backend, http):
        await http.post("/swarm/leave?force=1")
        await manager.propose(idle_service("web"))
        await manager.propose(RemoveService(service_id=backend.view.service_ids["web"]))
        assert "active" == await state_of(http)


async def test_a_cluster_of_several_nodes_is_never_emptied(tmp_path):
    async with one_node(tmp_path) as (manager, backend, http):
        await register(manager, "w", keys.generate().public, NodeRole.WORKER)
        await manager.propose(idle_service("web"))
        answer = await http.post("/swarm/leave?force=1")
        assert (409, 1) == (answer.status_code, len(backend.view.services))
        assert "meshswarm node leave" in answer.json()["message"]


async def test_join_tokens_are_those_of_meshswarm_and_a_look_makes_none(tmp_path):
    async def valid_ids():
        lines = (await http.get("/swarm")).json()["JoinTokens"].values()
        return [token_in(pasted_line.decode(pasted_line.JOIN_TOKEN, line)).id for line in lines]

    async with one_node(tmp_path) as (_, backend, http):
        assert "NO-TOKEN" in (await http.get("/swarm")).json()["JoinTokens"]["Worker"]
        assert not backend.view.join_tokens
        await update(http, {}, rotateWorkerToken=1, rotateManagerToken=1)
        manager, worker = await valid_ids()
        await update(http, {}, rotateWorkerToken=1)
        roles = {key: token.role.value for key, token in backend.view.join_tokens.items()}
        assert {manager: "manager", (await valid_ids())[1]: "worker"} == roles
        assert worker not in roles
        await http.post("/swarm/leave?force=1")
        assert not backend.view.join_tokens


async def test_autolock_locks_the_cluster_and_leaving_ends_only_that_lock(tmp_path):
    async def key_id():
        line = (await http.get("/swarm/unlockkey")).json()["UnlockKey"]
        return key_id_of(pasted_line.decode(pasted_line.UNLOCK_KEY, line))

    async with one_node(tmp_path) as (manager, backend, http):
        await update(http, LOCKED)
        first = await key_id()
        await update(http, {}, rotateManagerUnlockKey=1)
        second = await key_id()
        assert first != second
        assert [second] == list(backend.view.cluster_locks)
        await http.post("/swarm/leave?force=1")
        assert not backend.view.cluster_locks

        await manager.propose(LockCluster(key_id="ab"))
        await http.post("/swarm/init")
        await http.post("/swarm/leave?force=1")
        await http.post("/swarm/init")
        assert LOCKED.items() <= (await http.get("/swarm")).json()["Spec"].items()
        await update(http, {"EncryptionConfig": {"AutoLockManagers": False}})
        assert {"UnlockKey": ""} == (await http.get("/swarm/unlockkey")).json()


async def test_what_would_only_pretend_to_protect_is_refused(tmp_path):
    async with one_node(tmp_path) as (_, _, http):
        for authority in (
            {"ForceRotate": 1},
            {"NodeCertExpiry": 3_600 * 10**9},
            {"SigningCAKey": "x"},
            {"ExternalCAs": [{"URL": "x"}]},
        ):
            answer = await update(http, {"CAConfig": authority})
            assert 400 == answer.status_code
            assert "keys, not certificates" in answer.json()["message"]
        stale = await http.post("/swarm/update?version=99", json={})
        assert (500, True) == (stale.status_code, "out of sequence" in stale.text)


async def test_nodes_are_listed_changed_and_removed(tmp_path):
    async def names(filters):
        nodes = (await http.get("/nodes", params={"filters": filters})).json()
        return [node["Description"]["Hostname"] for node in nodes]

    async with one_node(tmp_path) as (manager, backend, http):
        await register(manager, "w", keys.generate().public, NodeRole.WORKER)
        await until(lambda: backend.is_leader)
        own, node = [(await http.get(f"/nodes/{name}")).json() for name in (manager.name, "w")]
        assert own["ManagerStatus"]["Leader"]
        assert ("192.0.2.7", False) == (node["Status"]["Addr"], "ManagerStatus" in node)
        spec = {"Name": "alias", "Labels": {"a": "1"}, "Role": "worker", "Availability": "pause"}
        path = f"/nodes/{node['ID']}/update?version={node['Version']['Index']}"
        assert [400, 400, 200, 500] == [
            (await http.post(path, json=body)).status_code
            for body in ({}, spec | {"Role": "manager"}, spec, spec)
        ]
        assert spec == (await http.get("/nodes/alias")).json()["Spec"]
        assert ["w"] == await names('{"node.label": ["a=1"]}')
        assert [manager.name] == await names('{"role": {"manager": true}}')
        assert [] == await names('{"membership": ["pending"]}')
        assert 404 == (await http.delete(f"/nodes/{node['ID'][:3]}?force=1")).status_code
        assert [404, 400, 400, 200] == [
            (await http.delete(f"/nodes/{text}")).status_code
            for text in ("-", f"{manager.name}?force=1", "w", "w?force=1")
        ]
