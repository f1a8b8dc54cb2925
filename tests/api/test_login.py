"""Tokens, links and sessions: who gets in, from where, and until when."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2
import pytest
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from meshswarm.api import app
from meshswarm.api.access import caller_of
from meshswarm.model.access import Access, AccessRole, Need
from meshswarm.model.credential import SESSION_MS, CredentialKind, credential_id, digest_of
from meshswarm.store.topics.credentials import EndCredentials
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from tests.support.browser import browsing
from tests.support.http_api import (
    free_address,
    login_path,
    new_client,
    new_secret,
    on_socket,
    serving,
)
from tests.support.managers import Manager, managers
from tests.support.patience import PATIENCE_S

VIEWER = Access(role=AccessRole.VIEW)
TOKEN = CredentialKind.TOKEN


async def who(request: Request) -> Response:
    role = AccessRole.VIEW if request.method == "GET" else AccessRole.DEPLOY
    return PlainTextResponse(caller_of(request, Need(role, "changing")).name)


async def endless(request: Request) -> Response:
    async def lines() -> AsyncIterator[str]:
        yield "first\n"
        await asyncio.Event().wait()

    return StreamingResponse(lines())


@pytest.fixture(autouse=True)
def _routes(monkeypatch):
    added = [Route(path, who, methods=["GET", "POST"]) for path in ("/who", "/ui/who", "/uiwho")]
    monkeypatch.setattr(app, "ROUTES", (*app.ROUTES, *added, Route("/endless", endless)))


@asynccontextmanager
async def on_port(manager: Manager, **http) -> AsyncIterator[httpx2.AsyncClient]:
    address = free_address()
    async with (
        serving(manager, listen=address, **http),
        httpx2.AsyncClient(
            base_url=f"http://{address}", trust_env=False, timeout=PATIENCE_S
        ) as one,
    ):
        yield one


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


def own_origin(http: httpx2.AsyncClient) -> dict[str, str]:
    return {"origin": str(http.base_url).rstrip("/")}


async def test_a_token_has_the_rights_of_its_client_and_nothing_else_has(tmp_path):
    async with managers(tmp_path, count=1) as cluster, on_port(cluster.members[0]) as http:
        leader = await cluster.leads()
        anna = await new_client(leader, "anna", VIEWER)
        token = await new_secret(leader, anna, TOKEN)
        link = await new_secret(leader, anna, CredentialKind.LINK)
        assert "anna" == (await http.get("/who", headers=bearer(token))).text
        assert 403 == (await http.post("/who", headers=bearer(token))).status_code
        for wrong in ({}, bearer(token[:-1]), bearer(link), {"authorization": b"Bearer \xff"}):
            for path in ("/who", "/endless", "/nowhere"):
                refused = await http.get(path, headers=wrong)
                assert 401 == refused.status_code
                assert "meshswarm client token" in refused.json()["message"]
        assert 403 == (await http.get(f"/login/{token}")).status_code
        assert 200 == (await http.get("/healthz")).status_code


async def test_a_link_starts_one_session_that_counts_on_all_managers_under_ui_only(tmp_path):
    async with managers(tmp_path, count=2) as cluster:
        first, second = cluster.members
        async with on_port(first) as http, on_port(second) as other:
            path = await login_path(first, "anna")
            page = await http.get("/ui/who", headers={"accept": "text/html"})
            assert (401, True) == (page.status_code, "meshswarm dashboard" in page.text)
            assert "/ui/" == (await http.get("/")).headers["location"]
            await http.head(path)
            async with asyncio.TaskGroup() as both:
                asked = [both.create_task(client.get(path)) for client in (http, other)]
            answers = [mount.result() for mount in asked]
            assert [303, 403] == sorted(answer.status_code for answer in answers)
            won = min(answers, key=lambda answer: answer.status_code)
            cookie, *attributes = won.headers["set-cookie"].split("; ")
            assert {"HttpOnly", "Max-Age=43200", "Path=/ui", "SameSite=lax"} == set(attributes)
            sent = {"cookie": cookie, "host": won.request.headers["host"]}
            for client in (http, other):
                assert "anna" == (await client.get("/ui/who", headers=sent)).text
                assert 401 == (await client.get("/who", headers=sent)).status_code
                assert 401 == (await client.get("/uiwho", headers=sent)).status_code
            origin = {"origin": f"http://{sent['host']}"}
            assert "logged out" in (await http.post("/ui/logout", headers=sent | origin)).text
            await second.read()
            assert 401 == (await other.get("/ui/who", headers=sent)).status_code


async def test_foreign_pages_change_nothing_and_foreign_names_get_no_answer(tmp_path):
    async with managers(tmp_path, count=1) as cluster:
        async with on_port(cluster.members[0], names=("ops.example",)) as http:
            await http.get(await login_path(cluster.members[0], "anna"))
            assert "anna" == (await http.post("/ui/who", headers=own_origin(http))).text
            for origin in (None, "null", "http://127.0.0.1:1", "http://other.example"):
                sent = {"origin": origin} if origin else {}
                assert 403 == (await http.post("/ui/who", headers=sent)).status_code
                upgrade = {"upgrade": "websocket"}
                assert 403 == (await http.get("/ui/who", headers=sent | upgrade)).status_code
            hosts = {"localhost:1": 200, "[::1]": 200, "OPS.example": 200, "other.example": 403}
            hosts |= {"127.0.0.1.other.example": 403, "localhost@other.example": 403}
            for host, status in hosts.items():
                assert status == (await http.get("/healthz", headers={"host": host})).status_code
        async with serving(cluster.members[0]) as backend, on_socket(backend) as local:
            assert "(socket)" == (await local.post("/who")).text
            foreign = {"origin": "http://other.example"}
            assert 403 == (await local.post("/who", headers=foreign)).status_code
            browser = {"user-agent": "Mozilla/5.0"}
            assert 403 == (await local.get("/who", headers=browser)).status_code


@pytest.mark.parametrize(("cause", "later"), [("revoke", 401), ("logout", 401), ("role", 200)])
async def test_open_streams_end_with_their_rights(tmp_path, caplog, cause, later):
    async with managers(tmp_path, count=1) as cluster, on_port(cluster.members[0]) as http:
        leader = await cluster.leads()
        anna = await new_client(leader, "anna")
        token = await new_secret(leader, anna, TOKEN)
        own_id = credential_id(digest_of(token.encode()))
        commands = {
            "revoke": RemoveMember(member_id=anna.id),
            "logout": EndCredentials(member_id=anna.id, ids=(own_id,)),
            "role": PutClientKey(name="anna", public_key=anna.public_key, access=VIEWER),
        }
        async with http.stream("GET", "/endless", headers=bearer(token)) as stream:
            await leader.propose(commands[cause])
            with pytest.raises((httpx2.RemoteProtocolError, httpx2.ReadError)):
                await stream.aread()
        assert later == (await http.get("/who", headers=bearer(token))).status_code
        assert 200 != (await http.post("/who", headers=bearer(token))).status_code
    assert [] == [record.message for record in caplog.records if record.levelname == "ERROR"]


async def test_a_session_expires_although_the_log_stands_still(tmp_path, monkeypatch):
    async with managers(tmp_path, count=1) as cluster, on_port(cluster.members[0]) as http:
        leader = await cluster.leads()
        await http.get(await login_path(leader, "anna"))
        assert 200 == (await http.get("/ui/who")).status_code
        later_ms = leader.manager_node.proposals.log_time_ms() + SESSION_MS
        monkeypatch.setattr(leader.manager_node.proposals, "log_time_ms", lambda: later_ms)
        assert 401 == (await http.get("/ui/who")).status_code


@pytest.mark.browser
async def test_a_browser_logs_in_with_a_link_and_scripts_cannot_read_its_cookie(tmp_path, chromium):
    address = free_address()
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], listen=address),
        browsing(chromium, f"http://{address}") as page,
    ):
        await page.goto("/")
        assert "meshswarm dashboard" == await page.inner_text("pre")
        path = await login_path(cluster.members[0], "anna")
        await page.goto(path)
        posted = "path => fetch(path, {method: 'POST'}).then(answer => answer.status)"
        assert [200, 401] == [await page.evaluate(posted, path) for path in ("/ui/who", "/who")]
        assert "" == await page.evaluate("document.cookie")
        await page.goto(path)
        assert "used already" in await page.inner_text("h1")
