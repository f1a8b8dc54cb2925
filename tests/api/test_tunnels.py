"""The dashboard of managers without an open port, through a port of the client's machine."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2
import pytest
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.actions import clients
from meshswarm.api import app
from meshswarm.api.access import caller_of
from meshswarm.api.forwarding import Forwarder, listening
from meshswarm.client import Client, connected
from meshswarm.cluster.clients.http_access import END
from meshswarm.errors import Denied, NotFound, OutcomeUnknown, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.links import Link
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from tests.support.browser import browsing
from tests.support.http_api import new_client, new_secret, serving
from tests.support.managers import Managers, managers, until
from tests.support.patience import PATIENCE_S


async def echo(request: Request) -> Response:
    caller = caller_of(request)
    return Response(await request.body() or f"{caller.name} {caller.access.role.value}")


@asynccontextmanager
async def viewer_of(cluster: Managers) -> AsyncIterator[Client]:
    pair, access = keys.generate(), Access(role=AccessRole.VIEW)
    leader = await cluster.leads()
    await leader.propose(PutClientKey(name="anna", public_key=pair.public, access=access))
    for member in cluster.members:
        await member.read()
    async with connected(
        pair, name="anna", managers=[manager.peer for manager in cluster.members]
    ) as one:
        yield one


@asynccontextmanager
async def forwarded(client: Client, reported: list[str]) -> AsyncIterator[httpx2.AsyncClient]:
    with listening() as listener:
        base = f"http://127.0.0.1:{listener.getsockname()[1]}"
        async with (
            asyncio.TaskGroup() as tasks,
            httpx2.AsyncClient(
                base_url=base, headers={"origin": base}, trust_env=False, timeout=PATIENCE_S
            ) as http,
        ):
            forwarding = tasks.create_task(Forwarder(client, reported.append).serve(listener))
            yield http
            forwarding.cancel()


async def test_a_tunnel_serves_only_its_client_and_moves_to_another_manager(tmp_path, monkeypatch):
    route = Route("/ui/echo", echo, methods=["GET", "POST"])
    monkeypatch.setattr(app, "ROUTES", (*app.ROUTES, route))
    reported: list[str] = []
    async with managers(tmp_path) as cluster:
        _, second, third = cluster.members  # the first one serves no HTTP
        async with (
            serving(third),
            viewer_of(cluster) as client,
            forwarded(client, reported) as http,
        ):
            link = await clients.new_link(client)
            async with serving(second):
                assert 401 == (await http.get("/ui/echo")).status_code
                boss = await new_client(second, "boss")
                token = await new_secret(second, boss, CredentialKind.TOKEN)
                foreign = await http.get("/ui/echo", headers={"authorization": f"Bearer {token}"})
                assert 401 == foreign.status_code
                assert 303 == (await http.get(f"/login/{link}")).status_code
                body = os.urandom(2 << 20)
                assert body == (await http.post("/ui/echo", content=body)).content
                await http.get("/ui/echo", headers={"connection": "close"})
                await second.stop()
            assert "anna view" == (await http.get("/ui/echo")).text
            assert [f"the dashboard comes from {name}" for name in ("n2", "n3")] == reported
            await third.read()
            await clients.end(client, client.member_id, [clients.id_of(link)])
            await third.read()
            assert 401 == (await http.get("/ui/echo")).status_code


async def test_a_tunnel_opens_before_the_server_has_loaded(tmp_path):
    reported: list[str] = []
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        viewer_of(cluster) as client,
        forwarded(client, reported) as http,
    ):
        tunnels = backend.manager.http_tunnels

        async def serve_late(*arguments, serve=tunnels.serve):
            await until(lambda: reported)
            await serve(*arguments)

        tunnels.serve = serve_late
        assert 200 == (await http.get("/healthz")).status_code


async def test_a_manager_without_a_connection_is_tried_last(tmp_path, monkeypatch):
    reported: list[str] = []
    async with (
        managers(tmp_path) as cluster,
        serving(cluster.members[0]),
        serving(cluster.members[1]),
        viewer_of(cluster) as client,
        forwarded(client, reported) as http,
    ):
        monkeypatch.setattr(Link, "is_up", property(lambda link: link.peer.name == "n2"))
        assert 200 == (await http.get("/healthz")).status_code
        monkeypatch.undo()
    assert ["the dashboard comes from n2"] == reported


@pytest.mark.browser
async def test_an_open_page_says_that_its_client_was_revoked(tmp_path, chromium):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]),
        viewer_of(cluster) as client,
        forwarded(client, []) as http,
        browsing(chromium, str(http.base_url)) as page,
    ):
        await page.goto(f"/login/{await clients.new_link(client)}")
        await page.wait_for_url("/ui/")
        await cluster.members[0].propose(RemoveMember(member_id=client.member_id))
        await page.get_by_role("heading", name="You have no access to this cluster").wait_for()
        answer = await http.post("/ui/do/job-run")
        assert 403 == answer.status_code
        assert answer.json()["message"].startswith("no manager knows the key of this client")


async def test_a_browser_gets_a_page_if_no_manager_answers(tmp_path, monkeypatch):
    async def fail(*_):
        raise Unavailable("no answer", details=["<n1>: it is silent"])

    monkeypatch.setattr(Forwarder, "_opened", fail)
    async with (
        managers(tmp_path, count=1) as cluster,
        viewer_of(cluster) as client,
        forwarded(client, []) as http,
    ):
        answer = await http.get("/ui/", headers={"Accept": "text/html,*/*"})
    assert (503, True) == (answer.status_code, "<h1>No manager answers</h1>" in answer.text)
    assert "&lt;n1&gt;: it is silent" in answer.text


@pytest.mark.parametrize("is_named", [True, False])
async def test_a_logout_tells_what_it_ended_though_its_first_answer_is_lost(
    tmp_path, monkeypatch, is_named
):
    call, lost = Link.call, []

    async def losing(link, lane, method, *arguments, **options):
        reply = await call(link, lane, method, *arguments, **options)
        if method == END and not lost:
            lost.append(reply)
            raise OutcomeUnknown("no answer")
        return reply

    monkeypatch.setattr(Link, "call", losing)
    async with managers(tmp_path, count=1) as cluster, viewer_of(cluster) as client:
        link_id = clients.id_of(await clients.new_link(client))
        ended = await clients.end(client, client.member_id, [link_id] if is_named else [])
        assert ([(link_id, "ended")], 1) == (ended, len(lost))
        with pytest.raises(NotFound, match="anna has no credential"):
            await clients.end(client, client.member_id, [link_id])


async def test_only_admins_change_the_credentials_of_others(tmp_path):
    async with managers(tmp_path, count=1) as cluster, viewer_of(cluster) as client:
        boss = await new_client(cluster.members[0], "boss")
        with pytest.raises(Denied, match="another client needs the role admin"):
            await clients.new_token(client, boss.id, None)
        with pytest.raises(Denied, match="another client needs the role admin"):
            await clients.new_certificate(client, boss.id, "boss", None)
        with pytest.raises(Denied, match="another client needs the role admin"):
            await clients.end(client, boss.id, ())
        await clients.new_token(client, client.member_id, None)
        assert not (await client.read()).credentials, "only admins list them"
        rows = (await cluster.members[0].read()).credentials.values()
        assert [client.member_id] == [row.member_id for row in rows]
