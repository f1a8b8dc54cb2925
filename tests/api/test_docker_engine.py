"""Calls that are not for the swarm go to the local engine, here a small one of the test's own."""

import asyncio
import json
import ssl
from contextlib import asynccontextmanager, suppress

import h11
import httpx2
import pytest

from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind
from tests.api.test_tls import certificate_of_ops, trusting
from tests.support.http_api import (
    ENGINE_SOCKET,
    free_address,
    new_client,
    new_secret,
    on_socket,
    serving,
)
from tests.support.managers import OPS_PEER, idle_service, managers, until

VERSIONS = {"Version": "20.10.24", "ApiVersion": "1.41", "MinAPIVersion": "1.30"}
EVENTS = b'{"Type":"node","scope":"swarm"}\n{"Type":"container","scope":"local"}\n'
UPGRADE = b"Connection: Upgrade\r\nUpgrade: tcp\r\n"


class FakeEngine:
    """Answers by the end of the path. Any other request gets a description of itself."""

    def __init__(self):
        self.open = 0
        self.sent_bytes = 0

    async def serve(self, reader, writer):
        self.open += 1
        try:
            await self._answer(reader, writer)
        except ConnectionError, h11.RemoteProtocolError:
            pass  # the manager has hung up, which `open` shows
        finally:
            self.open -= 1
            writer.close()

    async def _answer(self, reader, writer):
        http, size = h11.Connection(h11.SERVER), 0
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                http.receive_data(await reader.read(1 << 16))
            elif isinstance(event, h11.Request):
                target, headers = event.target.decode(), dict(event.headers)
            else:
                size += len(event.data)
                if target.endswith("/refused"):
                    break
        await self._reply(reader, writer, target, headers, size)

    async def _reply(self, reader, writer, target, headers, size):
        chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n"
        match target.rpartition("/")[2]:
            case "attach":
                status = b"101 UPGRADED\r\n" + UPGRADE if b"upgrade" in headers else b"200 OK\r\n"
                writer.write(b"HTTP/1.1 " + status + b"\r\nhello ")
                writer.write((await reader.read()).upper())
            case "export":
                writer.write(chunked)
                while True:
                    writer.write(b"10000\r\n" + bytes(1 << 16) + b"\r\n")
                    await writer.drain()
                    self.sent_bytes += 1 << 16
            case "events":
                writer.write(chunked.replace(b"2\r\nhi", b"%x\r\n%s" % (len(EVENTS), EVENTS)))
                await reader.read()
            case "logs":
                writer.write(chunked.replace(b"2\r\nhi", b'c\r\n{"Type":"x"}') + b"1\r\n\n\r\n")
                await reader.read()
            case "broken":
                writer.write(chunked)
            case last:
                seen = {"target": target, "bytes": size, "token": b"authorization" in headers}
                body = json.dumps(VERSIONS if last == "version" else seen).encode()
                status = b"404 Not Found" if last in ("missing", "refused") else b"200 OK"
                writer.write(b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n" % (status, len(body)))
                writer.write(body)


@asynccontextmanager
async def with_engine(tmp_path, **http):
    engine = FakeEngine()
    async with (
        managers(tmp_path, count=1, clients=(OPS_PEER,)) as cluster,
        serving(cluster.members[0], **http) as backend,
        await asyncio.start_unix_server(
            engine.serve, backend.settings.node.data_dir / ENGINE_SOCKET
        ),
    ):
        yield cluster, backend, engine
        await until(lambda: engine.open == 0)


async def test_clients_get_a_version_that_the_manager_and_its_engine_both_speak(tmp_path):
    async with with_engine(tmp_path) as (_, backend, _), on_socket(backend) as http:
        assert "1.41" == (await http.head("/_ping")).headers["api-version"]
        new = await http.head("/_ping", headers={"user-agent": "Docker-Client/29.0.1 (linux)"})
        assert "1.44" == new.headers["api-version"]
        version = (await http.get("/version")).json()
        assert ("20.10.24", "1.41") == (version["Version"], version["ApiVersion"])
        for asked, used in (("/v1.47", "/v1.41"), ("/v1.35",) * 2, ("/v1.24", "/v1.30"), ("", "")):
            seen = (await http.get(f"{asked}/images/a%2Fb/json?all=1")).json()
            assert f"{used}/images/a%2Fb/json?all=1" == seen["target"]
        assert "active" == (await http.get("/info")).json()["Swarm"]["LocalNodeState"]
        for path in ("/v1.41/swarm/new", "/favicon.ico"):
            assert {"message": "page not found"} == (await http.get(path)).json()


async def test_bodies_are_streamed_and_a_client_that_leaves_ends_the_call(tmp_path):
    async def context():
        for _ in range(100):
            yield bytes(1 << 16)

    async with with_engine(tmp_path) as (_, backend, engine), on_socket(backend) as http:
        assert 100 << 16 == (await http.post("/build", content=context())).json()["bytes"]
        async with http.stream("GET", "/containers/a/logs") as logs:
            assert '{"Type":"x"}' == await anext(logs.aiter_lines())
        await until(lambda: engine.open == 0)
        async with http.stream("GET", "/containers/a/export"):
            for _ in range(100):
                await http.get("/healthz")
            assert engine.sent_bytes < 4 << 20
        with pytest.raises(httpx2.RemoteProtocolError):
            await http.get("/containers/a/broken")


async def test_a_refusal_in_the_middle_of_a_body_reaches_the_client(tmp_path):
    async with with_engine(tmp_path) as (_, backend, _), on_socket(backend) as http:
        answer = await http.post("/images/refused", content=bytes(8 << 20))
        assert (404, "/images/refused") == (answer.status_code, answer.json()["target"])


async def test_a_client_that_leaves_in_the_middle_of_a_body_ends_the_call(tmp_path):
    async with with_engine(tmp_path) as (_, backend, engine):
        _, writer = await asyncio.open_unix_connection(backend.settings.http_socket)
        writer.write(b"POST /build HTTP/1.1\r\nHost: docker\r\nContent-Length: 9\r\n\r\nhalf")
        await until(lambda: engine.open == 1)
        writer.close()
        await until(lambda: engine.open == 0)


@pytest.mark.parametrize("upgrade", [UPGRADE, b""])
async def test_an_attached_client_gets_output_after_the_end_of_its_input(tmp_path, upgrade):
    async with with_engine(tmp_path) as (_, backend, _):
        reader, writer = await asyncio.open_unix_connection(backend.settings.http_socket)
        request = b"POST /containers/a/%s HTTP/1.1\r\nHost: docker\r\n" + upgrade + b"\r\n"
        writer.write(request % b"missing")
        assert (await reader.readuntil(b"}")).startswith(b"HTTP/1.1 404")
        writer.write(request % b"attach")
        assert (b" 101 " if upgrade else b" 200 ") in await reader.readuntil(b"\r\n\r\n")
        writer.write(b"input")
        writer.write_eof()
        assert b"hello INPUT" == await reader.read()
        writer.close()


async def test_over_tls_too_the_output_goes_on_after_the_end_of_the_input(tmp_path):
    async def through(step):
        """Repeat a step of TLS until it has all its input."""
        while True:
            with suppress(ssl.SSLWantReadError):
                return step()
            writer.write(outgoing.read())
            incoming.write(piece) if (piece := await reader.read(1 << 16)) else incoming.write_eof()

    address, incoming, outgoing = free_address(), ssl.MemoryBIO(), ssl.MemoryBIO()
    async with with_engine(tmp_path, listen=address) as (cluster, _, _):
        context = trusting(await certificate_of_ops(cluster, tmp_path / "tls"), tmp_path / "tls")
        tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
        reader, writer = await asyncio.open_connection(*address.split(":"))
        await through(tls.do_handshake)
        tls.write(b"POST /containers/a/attach HTTP/1.1\r\nHost: docker\r\n" + UPGRADE + b"\r\n")
        heard = b""
        while not heard.endswith(b"hello "):
            heard += await through(tls.read)
        tls.write(b"input")
        with pytest.raises(ssl.SSLWantReadError):
            tls.unwrap()  # sends close_notify, as Go's CloseWrite does
        assert b"INPUT" == await through(tls.read)
        writer.close()


async def test_only_admins_reach_the_engine_and_it_never_sees_their_token(tmp_path):
    address = free_address()
    async with (
        with_engine(tmp_path, listen=address) as (cluster, _, _),
        httpx2.AsyncClient(base_url=f"http://{address}", trust_env=False) as http,
    ):
        manager = cluster.members[0]
        for role in AccessRole:
            client = await new_client(manager, role.value, Access(role=role))
            token = await new_secret(manager, client, CredentialKind.TOKEN)
            http.headers["authorization"] = f"Bearer {token}"
            answer, is_admin = await http.get("/containers/json"), role is AccessRole.ADMIN
            assert (200 if is_admin else 403) == answer.status_code
            assert not answer.json().get("token")
            info = (await http.get("/info")).json()
            assert (is_admin, True) == ("target" in info, info["Swarm"]["ControlAvailable"])
            tokens = (await http.get("/swarm")).json()["JoinTokens"]
            assert is_admin == bool(tokens["Worker"])
            for path in ("/swarm/leave?force=1", "/nodes/x/update") * (not is_admin):
                assert 403 == (await http.post(path)).status_code
            assert (200 if is_admin else 403) == (await http.get("/swarm/unlockkey")).status_code


@pytest.mark.parametrize(
    ("is_loop", "words"), [(False, "No such file"), (True, "socket of a meshswarm manager")]
)
async def test_without_an_engine_its_calls_fail_clearly_and_the_rest_works(
    tmp_path, is_loop, words
):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        if is_loop:
            path = backend.settings.node.data_dir / ENGINE_SOCKET
            path.symlink_to(backend.settings.http_socket)
        answer = await http.get("/v1.47/containers/json")
        assert (500, True) == (answer.status_code, words in answer.json()["message"])
        assert "1.47" == (await http.get("/version")).json()["ApiVersion"]
        assert words in (await http.get("/info")).json()["Warnings"][0]


async def test_events_of_the_engine_join_ours_but_not_those_of_its_own_swarm(tmp_path):
    async with (
        with_engine(tmp_path) as (cluster, backend, _),
        on_socket(backend) as http,
        http.stream("GET", "/events") as stream,
    ):
        lines = stream.aiter_lines()
        assert "container" == json.loads(await anext(lines))["Type"]
        await cluster.members[0].propose(idle_service("web"))
        assert "service" == json.loads(await anext(lines))["Type"]


async def test_the_registry_is_asked_through_the_engine_for_an_image_with_a_valid_name(tmp_path):
    async with with_engine(tmp_path) as (_, backend, _), on_socket(backend) as http:
        path = "/distribution/example.org:5000/a/b:1/json"
        assert path == (await http.get(path)).json()["target"]
        assert 400 == (await http.get("/distribution/a b/json")).status_code
