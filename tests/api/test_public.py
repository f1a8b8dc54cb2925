"""The dashboard's public address: real managers and the relay of an agent, but no Traefik."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import httpx2
import pytest

from meshswarm.agent.task_record import Held
from meshswarm.api.exchange import TooMany
from meshswarm.api.public import gate
from meshswarm.api.public.gate import MAX_STEPS, LoginRate, caller_address
from meshswarm.cluster.clients import http_access
from meshswarm.features.entry.agent import dashboard
from meshswarm.features.entry.agent.dashboard import DashboardRelay
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind, digest_of, public_digest
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.service import RuntimeKind
from meshswarm.store.topics.credentials import PutCredential
from meshswarm.store.topics.entry import ConfigureEntry, PublishDashboard
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from tests.support.http_api import new_client, new_secret, serving
from tests.support.managers import OPS_PEER, Manager, Managers, idle_service, managers
from tests.support.passkeys import PRESENT, Authenticator
from tests.support.patience import PATIENCE_S

HOST = "ops.example.org"
VIEWER = Access(role=AccessRole.VIEW)
TASK = Held(task_id="t", service_id="s", slot=1, fencing=None, runtime=RuntimeKind.PROCESS)


@pytest.fixture(autouse=True)
def _patient_relay(monkeypatch):
    monkeypatch.setattr(dashboard, "TRY_S", PATIENCE_S)


@pytest.fixture
def _with_entry(monkeypatch):
    """Let each node count as one that runs the entry. These managers have no agents."""
    monkeypatch.setattr(http_access, "_check_entry", lambda view, node: None)


@asynccontextmanager
async def as_traefik(
    node: Manager, to: list[Manager], folder: Path, *, has_key: bool = True
) -> AsyncIterator[httpx2.AsyncClient]:
    """Yield a client that reaches the node's relay as Traefik's file says."""
    relay = DashboardRelay(lambda: [node.endpoint.link(manager.peer) for manager in to])
    http = json.loads((await relay.files(HOST, [TASK]))["t"])["http"]
    (transport,) = http["serverstransports"].values()
    tls = ssl.create_default_context(cadata=transport["rootcas"][0])
    tls.check_hostname = False
    if has_key:
        (folder / "pair.pem").write_text("".join(transport["certificates"][0].values()))
        tls.load_cert_chain(folder / "pair.pem")
    url = http["services"]["dashboard"]["loadbalancer"]["servers"][0]["url"]
    headers = {"host": HOST, "origin": f"https://{HOST}", "x-forwarded-for": "203.0.113.7"}
    options = {"headers": headers, "verify": tls, "trust_env": False, "timeout": PATIENCE_S}
    others = asyncio.all_tasks()
    try:
        async with httpx2.AsyncClient(base_url=url, **options) as client:
            yield client
    finally:
        relay.close()
        serving_ = (x for x in asyncio.all_tasks() - others if "Relay" in repr(x.get_coro()))
        if open_ := list(serving_):
            await asyncio.wait(open_)


@asynccontextmanager
async def published(folder: Path, count: int = 1) -> AsyncIterator[Managers]:
    async with managers(folder, count, clients=(OPS_PEER,)) as cluster, AsyncExitStack() as stack:
        leader = await cluster.leads()
        await leader.propose(ConfigureEntry(settings=EntrySettings()))
        await leader.propose(idle_service(ENTRY))
        await leader.propose(PublishDashboard(host=HOST))
        for member in cluster.members:
            await stack.enter_async_context(serving(member))
        yield cluster


@asynccontextmanager
async def at_address(folder: Path) -> AsyncIterator[tuple[Manager, httpx2.AsyncClient]]:
    async with published(folder) as cluster:
        (only,) = cluster.members
        async with as_traefik(only, [only], folder) as http:
            yield only, http


async def invited(manager: Manager, name: str, access: Access = VIEWER):
    client, kind, secret = await new_client(manager, name, access), CredentialKind.INVITATION, name
    digest = public_digest(kind, secret.encode())
    await manager.propose(PutCredential(member_id=client.id, kind=kind, digest=digest))
    return client


async def answered(http: httpx2.AsyncClient, device: Authenticator, secret: str = "") -> dict:
    """Begin a login or, with an invitation's secret, a registration. Return the second body."""
    step, answer = ("register", device.create) if secret else ("login", device.get)
    begun = (await http.post(f"/passkey/{step}/begin", json={"invitation": secret})).json()
    return {"invitation": secret, **begun, "answer": answer(begun["options"])}


async def finish(http: httpx2.AsyncClient, body: dict[str, Any]) -> httpx2.Response:
    answer = await http.post(f"/passkey/{'register' if body['invitation'] else 'login'}", json=body)
    http.cookies.clear()
    return answer


def session(answer: httpx2.Response) -> dict[str, str]:
    assert 200 == answer.status_code, answer.text
    return {"cookie": answer.headers["set-cookie"].partition(";")[0]}


@pytest.mark.usefixtures("_with_entry")
async def test_an_invitation_and_each_answer_work_once(tmp_path):
    async with at_address(tmp_path) as (manager, http):
        await invited(manager, "anna")
        assert 200 == (await http.get("/join")).status_code, "as the preview of a chat does"
        phone = Authenticator(HOST)
        body = await answered(http, phone, "anna")
        other = await answered(http, Authenticator(HOST), "anna")
        first = await finish(http, body)
        name, *attributes = first.headers["set-cookie"].split("; ")
        assert name.startswith("__Host-")
        assert {"HttpOnly", "Max-Age=43200", "Path=/", "SameSite=lax", "Secure"} == set(attributes)
        assert ">anna<" in (await http.get("/ui/", headers=session(first))).text
        for again in (body, other):
            assert "used already" in (await finish(http, again)).json()["message"]

        body = await answered(http, phone)
        second = session(await finish(http, body))
        assert 303 == (await http.post("/ui/logout", headers=second)).status_code
        assert "used already" in (await finish(http, body)).json()["message"]
        page = await http.get("/ui/", headers=second | {"accept": "text/html"})
        assert (401, True) == (page.status_code, "Log in with a passkey" in page.text)


@pytest.mark.usefixtures("_with_entry")
async def test_wrong_answers_are_refused_and_store_nothing(tmp_path):
    async with at_address(tmp_path) as (manager, http):
        await invited(manager, "anna")
        await invited(manager, "ben")
        phone = Authenticator(HOST)
        session(await finish(http, await answered(http, phone, "anna")))
        before = (await manager.read()).credentials
        wrongs = {
            "origin": (f"https://{HOST}:8443", f"https://app.{HOST}"),
            "host": ("example.org",),
            "flags": (PRESENT,),
        }
        for key, values in wrongs.items():
            for value in values:
                device = Authenticator(HOST)
                setattr(device, key, value)
                assert 403 == (await finish(http, await answered(http, device, "ben"))).status_code
                device.id, device.key = phone.id, phone.key
                assert 403 == (await finish(http, await answered(http, device))).status_code
        http.headers["x-forwarded-for"] = "203.0.113.8"
        copy = Authenticator(HOST)
        assert "unknown here" in (await finish(http, await answered(http, copy))).text
        copy.id = phone.id
        assert "signature" in (await finish(http, await answered(http, copy))).text
        good, bens = await answered(http, phone), await answered(http, copy, "ben")
        own = "00" * 56
        for wrong in (
            good | {"challenge": own},
            good | {"challenge": "x"},
            good | {"challenge": bens["challenge"], "answer": phone.get(bens["options"])},
            good | {"answer": {"rawId": 7}},
            bens | {"invitation": "\ud800"},
        ):
            step = "register" if wrong["invitation"] else "login"
            assert (
                403 == (await http.post(f"/passkey/{step}", content=json.dumps(wrong))).status_code
            )
        for body, status in (
            (b"[]", 400),
            (b"[" * 30_000, 400),
            (b"{}", 400),
            (bytes(40_000), 413),
        ):
            assert status == (await http.post("/passkey/login", content=body)).status_code
        assert before == (await manager.read()).credentials


@pytest.mark.usefixtures("_with_entry")
async def test_only_the_dashboard_is_public_and_only_to_passkeys_from_its_own_pages(tmp_path):
    async with at_address(tmp_path) as (manager, http):
        anna = await invited(manager, "anna", Access())
        own = session(await finish(http, await answered(http, Authenticator(HOST), "anna")))
        token, link, local = [
            await new_secret(manager, anna, kind)
            for kind in (CredentialKind.TOKEN, CredentialKind.LINK, CredentialKind.SESSION)
        ]
        private = ("/metrics", "/healthz", "/readyz", "/services", "/v1.44/info", "/ui/../metrics")
        for path in (*private, f"/login/{link}"):
            assert 404 == (await http.get(path, headers=own)).status_code, path
        cookies = ({"cookie": f"__Host-meshswarm-session={secret}"} for secret in (token, local))
        for wrong in ({}, {"authorization": f"Bearer {token}"}, *cookies):
            for path in ("/ui/", "/ui/live/top", "/metrics", "/healthz"):
                assert 401 == (await http.get(path, headers=wrong)).status_code
        for origin in ("https://shop.example.org", f"http://{HOST}", "null", ""):
            for path in ("/ui/logout", "/passkey/login/begin"):
                assert 403 == (await http.post(path, headers=own | {"origin": origin})).status_code
        assert 403 == (await http.get("/ui/", headers=own | {"host": "localhost"})).status_code
        assert f"https://{HOST}/ui/" == (await http.get("/ui", headers=own)).headers["location"]
        await manager.propose(PublishDashboard(host=""))
        for path in ("/ui/", "/join", "/ui/static/passkeys.js"):
            assert 403 == (await http.get(path, headers=own)).status_code


@pytest.mark.usefixtures("_with_entry")
async def test_another_role_and_a_revoke_reach_open_pages(tmp_path):
    async with at_address(tmp_path) as (manager, http):
        anna, phone = await invited(manager, "anna", Access()), Authenticator(HOST)
        own = session(await finish(http, await answered(http, phone, "anna")))
        demoted = PutClientKey(name="anna", public_key=anna.public_key, access=VIEWER)
        assert 200 == (await http.get("/ui/deploy", headers=own)).status_code
        for change, status in ((demoted, 403), (RemoveMember(member_id=anna.id), 401)):
            async with http.stream("GET", "/ui/live/top", headers=own) as live:
                await manager.propose(change)
                with pytest.raises(httpx2.TransportError):
                    await live.aread()
            assert status == (await http.get("/ui/deploy", headers=own)).status_code
        assert "access has ended" in (await finish(http, await answered(http, phone))).text


@pytest.mark.usefixtures("_with_entry")
async def test_sessions_and_begun_logins_outlast_their_manager(tmp_path):
    async with published(tmp_path, count=3) as cluster:
        leader, phone = await cluster.leads(), Authenticator(HOST)
        node = next(member for member in cluster.members if member is not leader)
        await invited(leader, "anna")
        await invited(leader, "ben")
        async with as_traefik(node, [leader, node], tmp_path) as http:
            http.headers["connection"] = "close"
            own = session(await finish(http, await answered(http, phone, "anna")))
            begun = [await answered(http, phone), await answered(http, Authenticator(HOST), "ben")]
            assert f">{leader.name}<" in (await http.get("/ui/", headers=own)).text
            await leader.stop()
            await cluster.leads(not_=leader)
            for cookie in (own, *[session(await finish(http, body)) for body in begun]):
                assert f">{node.name}<" in (await http.get("/ui/", headers=cookie)).text


async def test_the_hop_needs_the_key_of_traefik_and_a_node_with_the_entry(tmp_path):
    async with published(tmp_path) as cluster:
        (only,) = cluster.members
        async with as_traefik(only, [only], tmp_path, has_key=False) as http:
            with pytest.raises((httpx2.TransportError, ssl.SSLError)):
                await http.get("/join")
        async with as_traefik(only, [only], tmp_path) as http:
            refused = await http.get("/join")
            assert (503, True) == (refused.status_code, "No manager answers" in refused.text)


@pytest.mark.usefixtures("_with_entry")
async def test_one_address_cannot_use_up_the_logins_of_another(tmp_path, monkeypatch):
    count = LoginRate.count
    monkeypatch.setattr(LoginRate, "count", lambda rate, address, _: count(rate, address, 60.0))
    async with at_address(tmp_path) as (_, http):

        async def status(passed: str) -> int:
            headers = {"x-forwarded-for": passed}
            return (await http.post("/passkey/login/begin", headers=headers)).status_code

        statuses = [await status(f"10.0.0.{n}, 203.0.113.7") for n in range(MAX_STEPS + 1)]
        assert [200] * MAX_STEPS + [429] == statuses
        assert 200 == await status("203.0.113.8")


def test_the_count_of_steps_ends_with_its_minute_and_has_a_limit(monkeypatch):
    monkeypatch.setattr(gate, "MAX_STEPS", 1)
    monkeypatch.setattr(gate, "MAX_ADDRESSES", 2)
    rate = LoginRate()
    rate.count("a", 60)
    with pytest.raises(TooMany):
        rate.count("a", 119)
    for address in "abca":
        rate.count(address, 120)


@pytest.mark.parametrize(
    ("passed", "caller"),
    [
        ("1.1.1.1, 2.2.2.2, 10.0.0.5", "2.2.2.2"),
        ("2001:db8::1:2", "2001:db8::/64"),
        ("::ffff:2.2.2.2", "2.2.2.2"),
        ("1.1.1.1, nonsense, 10.0.0.5", ""),
        ("", ""),
    ],
)
def test_the_caller_is_the_last_address_before_the_trusted_proxies(passed: str, caller: str):
    assert caller == caller_address(passed, ["10.0.0.0/8"])


@pytest.mark.usefixtures("_with_entry")
async def test_the_commands_publish_invite_and_withdraw(tmp_path, capsys):
    async with published(tmp_path) as cluster:
        (only,) = cluster.members
        add = ("client", "add", "anna", "--role", "view", "--invite")
        assert 0 == await cluster.command("dashboard", "--unpublish")
        assert 0 != await cluster.command(*add)
        assert "meshswarm dashboard --publish HOST" in capsys.readouterr().err
        assert "anna" not in {member.name for member in (await only.read()).members.values()}
        assert 2 == await cluster.command("dashboard", "--publish", HOST, "--print")
        assert 0 == await cluster.command("dashboard", "--publish", HOST.upper())
        assert "only with a trusted certificate" in capsys.readouterr().err
        links = []
        for command in (add, ("client", "invite", "anna")):
            assert 0 == await cluster.command(*command)
            links.append(capsys.readouterr().out.strip().split("#"))
        assert {f"https://{HOST}/join"} == {page for page, _ in links}
        (row,) = (await only.read()).credentials.values()
        assert row.digest != digest_of(links[1][1].encode()), "or it would be a token for 0.6"
        async with as_traefik(only, [only], tmp_path) as http:
            old = await http.post("/passkey/register/begin", json={"invitation": links[0][1]})
            assert 403 == old.status_code
            session(await finish(http, await answered(http, Authenticator(HOST), links[1][1])))
