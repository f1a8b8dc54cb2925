"""The networks of services beside those of the engine."""

import json
from contextlib import asynccontextmanager

import httpx2
from attrs import evolve

from meshswarm.api.docker.networks import MADE_FOR
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind
from meshswarm.model.network import NetworkUse
from meshswarm.model.service import RuntimeKind
from meshswarm.store.commands import PutService
from tests.support.builders import service_spec
from tests.support.http_api import free_address, new_client, new_secret, on_socket, serving
from tests.support.managers import idle_service, managers, until

BACK = {"Name": "back", "Driver": "overlay", "Labels": {"a": "1"}}
WEB = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": {"Image": "web"}, "Networks": [{"Target": "back"}]},
}


@asynccontextmanager
async def api(tmp_path, **settings):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], **settings) as backend,
        on_socket(backend) as http,
    ):
        await cluster.members[0].read()
        yield cluster.members[0], http


async def names(http, **filters):
    answer = await http.get("/networks", params={"filters": json.dumps(filters)})
    return [row["Name"] for row in answer.json()]


async def test_the_life_of_a_network(tmp_path):
    async with api(tmp_path) as (_, http):
        ranges = {"IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}]}, "Options": {"mtu": "1400"}}
        made = (await http.post("/networks/create", json=BACK | ranges)).json()
        assert "IPAM, option mtu has no effect" in made["Warning"]
        assert 409 == (await http.post("/networks/create", json=BACK)).status_code
        row = (await http.get(f"/networks/{made['Id'][:12]}")).json()
        assert ("back", "swarm", "overlay") == (row["Name"], row["Scope"], row["Driver"])
        assert ranges == {"IPAM": {"Config": row["IPAM"]["Config"]}, "Options": row["Options"]}
        assert ["back"] == await names(http, label=["a=1"], name=["^ba"], dangling=["true"])
        created = (await http.post("/services/create", json=WEB)).json()
        assert [made["Warning"]] == created["Warnings"]
        assert [] == await names(http, dangling=["true"])
        refused = await http.delete("/networks/back")
        assert 400 == refused.status_code
        assert "in use by service web" in refused.text
        await http.delete("/services/web")
        assert 204 == (await http.delete(f"/networks/{made['Id']}")).status_code
        assert 404 == (await http.get("/networks/back")).status_code
        assert "host" == (await http.get("/networks/host?scope=swarm")).json()["Driver"]


async def test_networks_of_a_deploy_are_listed_once_beside_those_of_the_engine(
    tmp_path, monkeypatch
):
    async def of_engine(_request):
        return [{"Name": "bridge"}, {"Name": "shop_default", "Labels": {MADE_FOR: "shop_default"}}]

    monkeypatch.setattr("meshswarm.api.docker.networks._of_engine", of_engine)
    spec = service_spec("shop_web", replicas=0, networks=(NetworkUse(name="shop_default"),))
    async with api(tmp_path) as (manager, http):
        await manager.propose(PutService(spec=spec))
        assert ["ingress", "shop_default", "bridge"] == await names(http)
        assert ["ingress", "shop_default"] == await names(http, scope=["swarm"])
        await http.delete("/services/shop_web")
        # The engine's network outlives the service for a while.
        assert ["ingress", "bridge"] == await names(http)


async def test_inspect_lists_the_containers_of_the_host_and_its_own_endpoint(tmp_path, monkeypatch):
    local = {
        "Id": "e1",
        "Labels": {MADE_FOR: "back"},
        "IPAM": {"Config": [{"Subnet": "10.208.16.0/20", "Gateway": "10.208.16.4"}]},
        "Containers": {"c1": {"Name": "web.1.x", "IPv4Address": "10.208.22.1/20"}},
    }

    class Engine:
        async def version(self):
            return {"ApiVersion": "1.47"}

        async def ask(self, target):
            return {"/networks": [{"Id": "e0", "Labels": None}, local], "/networks/e1": local}[
                target
            ]

    monkeypatch.setattr("meshswarm.api.docker.networks.engine_of", lambda _request: Engine())
    async with api(tmp_path) as (_, http):
        await http.post("/networks/create", json=BACK)
        shown = (await http.get("/networks/back")).json()["Containers"]
    addresses = {container["Name"]: container["IPv4Address"] for container in shown.values()}
    assert {"web.1.x": "10.208.22.1/20", "back-endpoint": "10.208.16.4/20"} == addresses


async def test_there_is_one_ingress_network_which_can_be_replaced(tmp_path):
    own = {"Name": "door", "Driver": "overlay", "Ingress": True}
    web = {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "web"}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    }
    steps = [
        ("POST", "/networks/create", own, 409, "is already present"),
        ("POST", "/services/create", web, 201, ""),
        ("DELETE", "/networks/ingress", None, 400, "service web depends on it"),
        ("DELETE", "/services/web", None, 200, ""),
        ("DELETE", "/networks/ingress", None, 204, ""),
        ("GET", "/networks/ingress", None, 404, "not found"),
        ("POST", "/services/create", web, 400, "no ingress network is present"),
        ("POST", "/networks/create", own, 201, ""),
        ("GET", "/networks/door", None, 200, '"Ingress":true'),
        ("POST", "/services/create", web, 201, ""),
    ]
    async with api(tmp_path) as (_, http):
        row = (await http.get("/networks/ingress")).json()
        assert ("overlay", "swarm", True) == (row["Driver"], row["Scope"], row["Ingress"])
        for verb, path, body, status, words in steps:
            answer = await http.request(verb, path, json=body)
            assert (status, True) == (answer.status_code, words in answer.text), answer.text
        assert "Ingress" not in (await http.get("/swarm")).json()


async def test_roles_and_stacks_hold(tmp_path):
    address = free_address()
    async with api(tmp_path, listen=address) as (manager, http):
        await http.post("/networks/create", json=BACK)
        await http.post("/services/create", json=WEB)
        shop = Access(role=AccessRole.DEPLOY, stacks=("shop",))
        calls = [
            ("GET", "/networks", None),
            ("GET", "/secrets", None),
            ("POST", "/networks/create", BACK | {"Name": "shop_back"}),
            ("POST", "/services/create", WEB | {"Name": "shop_web"}),
            ("POST", "/networks/create", BACK | {"Name": "bank_back"}),
            ("POST", "/networks/create", {"Name": "shop_local"}),
            ("POST", "/services/create", WEB | {"Name": "bank_web"}),
            ("POST", "/configs/create", {"Name": "bank_motd", "Data": "YQ=="}),
            ("DELETE", "/services/web", None),
            ("DELETE", "/networks/ingress", None),
        ]
        for name, access, expected in (
            ("anna", Access(role=AccessRole.VIEW), [200] + [403] * 9),
            ("ben", shop, [200, 200, 201, 201] + [403] * 4 + [404, 403]),
        ):
            client = await new_client(manager, name, access)
            token = await new_secret(manager, client, CredentialKind.TOKEN)
            async with httpx2.AsyncClient(
                base_url=f"http://{address}",
                headers={"Authorization": f"Bearer {token}"},
                trust_env=False,
            ) as remote:
                answers = [
                    await remote.request(verb, path, json=body) for verb, path, body in calls
                ]
            assert expected == [answer.status_code for answer in answers]


async def test_clients_get_no_port_network_or_password_of_another_stack(tmp_path):
    address = free_address()
    container = {"Image": "db", "Env": ["Z=hunter2", "A=hunter2"]}
    bank = {"Name": "bank_db", "TaskTemplate": {"ContainerSpec": container}}
    port = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8081}]}}
    joining = WEB["TaskTemplate"] | {"Networks": [{"Target": "bank_back"}]}
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], listen=address) as backend,
        on_socket(backend) as http,
        httpx2.AsyncClient(base_url=f"http://{address}", trust_env=False) as remote,
    ):

        async def log_in(name, **access):
            client = await new_client(cluster.members[0], name, Access(**access))
            token = await new_secret(cluster.members[0], client, CredentialKind.TOKEN)
            remote.headers["Authorization"] = f"Bearer {token}"

        await cluster.leads()
        labels = {"Labels": {"com.docker.stack.namespace": "bank"}}
        network = BACK | labels | {"Name": "bank_back"}
        assert (await http.post("/networks/create", json=network)).is_success
        assert (await http.post("/services/create", json=bank | labels | port)).is_success
        await until(lambda: bool(backend.view.tasks))

        await log_in("anna", role=AccessRole.VIEW)
        for path in ("/services", "/services/bank_db", "/tasks"):
            assert "hunter2" in (await http.get(path)).text
            text = (await remote.get(path)).text
            assert ("hunter2" in text, "Z=(hidden)" in text) == (False, True)

        await log_in("ben", role=AccessRole.DEPLOY, stacks=("shop",))
        assert 404 == (await remote.get("/services/bank_db")).status_code
        edge = idle_service("bank_edge").spec
        task = evolve(edge.task, runtime=RuntimeKind.DOCKER, image="edge")
        task = evolve(task, networks=(NetworkUse(name="proxy"),))
        await cluster.members[0].propose(PutService(spec=evolve(edge, stack="bank", task=task)))
        sharing = {"TaskTemplate": WEB["TaskTemplate"] | {"Networks": [{"Target": "proxy"}]}}
        for status, fields in ((403, port), (403, {"TaskTemplate": joining}), (201, sharing)):
            answer = await remote.post("/services/create", json=bank | {"Name": "shop_db"} | fields)
            assert answer.status_code == status, answer.text
