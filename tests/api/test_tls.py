"""The HTTP port: TLS, client certificates, and the limits for callers that anybody can reach."""

import asyncio
import json
import socket
import ssl
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import docker
import httpx2
import pytest

from meshswarm.api import connections, tls
from meshswarm.cluster.clients.http_authority import Authority, new_key, private_pem, public_pem
from tests.support.http_api import free_address, on_socket, serving
from tests.support.managers import OPS_PEER, Managers, idle_service, managers
from tests.support.patience import PATIENCE_S


def trusting(authority: Path, own: Path | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authority)
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    if own is not None:
        context.load_cert_chain(own / "cert.pem", own / "key.pem")
    return context


async def status(address: str, context: ssl.SSLContext, path: str = "/ui/", **more) -> int:
    async with httpx2.AsyncClient(verify=context, trust_env=False, timeout=PATIENCE_S) as http:
        return (await http.get(f"https://{address}{path}", **more)).status_code


async def certificate_of_ops(cluster: Managers, folder: Path) -> Path:
    await cluster.leads()
    assert 0 == await cluster.command("client", "certificate", "ops", str(folder))
    return folder / "ca.pem"


async def test_certificates_and_tokens_count_on_every_manager_until_they_end(tmp_path, capsys):
    async with managers(tmp_path, count=2, clients=(OPS_PEER,)) as cluster:
        folder, addresses = tmp_path / "docker", []
        authority = await certificate_of_ops(cluster, folder)
        assert 0o600 == (folder / "key.pem").stat().st_mode & 0o777
        assert 6 == await cluster.command("client", "certificate", "ops", str(folder))
        assert 0 == await cluster.command("client", "token", "ops", "--expires", "1h")
        token = {"authorization": f"Bearer {capsys.readouterr().out.strip()}"}
        assert 0 == await cluster.command("client", "credentials", "-o", "json")
        rows = {row["kind"]: row for row in json.loads(capsys.readouterr().out)}
        assert [True, False] == [
            rows[kind]["expires_at"] is None for kind in ("certificate", "token")
        ]
        first, second = cluster.members
        addresses = free_address(), free_address()
        async with (
            serving(first, listen=addresses[0], names=("ops.example",)),
            serving(second, listen=addresses[1]),
        ):
            for address in addresses:
                assert 200 == await status(address, trusting(authority, folder))
                assert 200 == await status(address, trusting(authority), headers=token)
                assert 401 == await status(address, trusting(authority))
            named = {"extensions": {"sni_hostname": "ops.example"}}
            assert 200 == await status(addresses[0], trusting(authority), "/healthz", **named)
            with pytest.raises(httpx2.ConnectError, match="mismatch"):
                await status(addresses[1], trusting(authority), "/healthz", **named)
            assert 0 == await cluster.command("client", "logout", "ops", rows["certificate"]["id"])
            await first.read()
            assert 401 == await status(addresses[0], trusting(authority, folder))
            assert 200 == await status(addresses[0], trusting(authority), headers=token)


async def test_docker_py_logs_in_with_the_three_files(tmp_path, monkeypatch):
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):  # they would take the place of ca.pem
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    address = free_address()
    environment = {"DOCKER_HOST": f"tcp://{address}", "DOCKER_TLS_VERIFY": "1"}
    environment["DOCKER_CERT_PATH"] = str(tmp_path / "docker")

    def names() -> list[str]:
        with closing(docker.from_env(environment=environment, version="1.44")) as client:
            return [service.name for service in client.services.list()]

    async with managers(tmp_path, count=1, clients=(OPS_PEER,)) as cluster:
        await certificate_of_ops(cluster, tmp_path / "docker")
        await cluster.members[0].propose(idle_service("web"))
        async with serving(cluster.members[0], listen=address):
            assert ["web"] == await asyncio.to_thread(names)


async def test_a_signed_certificate_that_is_no_credential_opens_nothing(tmp_path):
    address, key = free_address(), new_key()
    async with managers(tmp_path, count=1, clients=(OPS_PEER,)) as cluster:
        file = await certificate_of_ops(cluster, tmp_path / "real")
        authority = await cluster.members[0].manager_node.http_access.authority()
        (tmp_path / "cert.pem").write_bytes(authority.for_client("ops", public_pem(key)))
        (tmp_path / "key.pem").write_bytes(private_pem(key))
        async with serving(cluster.members[0], listen=address):
            assert 401 == await status(address, trusting(file, tmp_path))


async def test_a_manager_replaces_its_certificate_each_day(tmp_path, monkeypatch):
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        await cluster.leads()
        monkeypatch.setattr(tls, "RENEW_S", 1e12)
        own = tls.Tls(backend)
        first = await own.context("127.0.0.1")
        assert first is await own.context("127.0.0.1")
        monkeypatch.setattr(tls, "RENEW_S", 1)
        assert first is not await own.context("127.0.0.1")


async def test_the_operators_files_are_read_again_and_a_broken_one_is_survived(tmp_path, caplog):
    address, file = free_address(), tmp_path / "server.pem"

    def renewed(seed: bytes) -> ssl.SSLContext:
        authority = Authority(seed * 32)
        file.write_bytes(authority.for_server("own", ["127.0.0.1"], datetime.now(UTC)))
        return ssl.create_default_context(cadata=authority.pem.decode())

    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], listen=address, cert_file=file),
    ):
        await cluster.leads()
        with pytest.raises(httpx2.ConnectError):
            await status(address, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        assert "cannot use `cert_file`" in caplog.text
        assert 200 == await status(address, renewed(b"a"), "/healthz")
        assert 200 == await status(address, last := renewed(b"b"), "/healthz")
        file.write_text("half")
        assert 200 == await status(address, last, "/healthz")
        assert "the earlier certificate stays in use" in caplog.text


async def answer_to(address: str, sent: bytes) -> bytes:
    """Return all that the server sends until it closes the connection."""
    host, _, port = address.partition(":")
    reader, writer = await asyncio.open_connection(host, port)
    with closing(writer):
        writer.write(sent)
        async with asyncio.timeout(PATIENCE_S):
            return await reader.read()


HEALTH = b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n"


async def test_other_hosts_must_use_tls(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "is_loopback", lambda _: False)
    address = free_address()
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0], listen=address):
        answer = await answer_to(address, HEALTH)
    assert answer.startswith(b"HTTP/1.1 400 ")
    assert b"use https://" in answer


async def test_input_of_many_small_parts_is_parsed_in_portions(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(connections, "PORTION_S", 0.0)  # one event in each turn
    post = b"POST /healthz HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"
    last = HEALTH[:-2] + b"connection: close\r\n\r\n"
    address = free_address()
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0], listen=address):
        answers = await answer_to(
            address, post + b"1\r\nx\r\n" * 100 + b"0\r\n\r\n" + HEALTH + last
        )
        assert (3, 2) == (answers.count(b"HTTP/1.1 "), answers.count(b"HTTP/1.1 200 "))
        huge = HEALTH[:-2] + b"a: b\r\n" * 3_000 + b"\r\n"
        for wrong in (huge, b"nonsense\r\n\r\n"):
            assert b"its head has over 16,384 bytes" in await answer_to(address, wrong)
        await answer_to(address, post + b"no size\r\n")
    assert [] == [record.message for record in caplog.records if record.name.startswith("uvicorn")]


async def test_slow_callers_are_cut_off(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "HEAD_S", 0.3)
    address = free_address()
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0], listen=address):
        await cluster.leads()
        assert (await answer_to(address, HEALTH[:-2])).startswith(b"HTTP/1.1 408 ")
        assert b"HTTP/1.1 408 " in await answer_to(address, HEALTH + HEALTH[:-2])
        monkeypatch.setattr(connections, "HANDSHAKE_S", 0.1)
        assert b"" == await answer_to(address, b"")
        with suppress(ConnectionResetError):  # on a busy machine, the server has not read it yet
            assert b"" == await answer_to(address, connections.TLS_HANDSHAKE)


@pytest.mark.parametrize(("limit", "code"), [("MAX_CONNECTIONS", 503), ("MAX_FROM_ONE_HOST", 429)])
async def test_a_full_port_says_so_and_leaves_the_socket_free(tmp_path, monkeypatch, limit, code):
    monkeypatch.setattr(connections, limit, 1)
    address = free_address()
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], listen=address) as backend,
        on_socket(backend) as local,
    ):
        with socket.create_connection(("127.0.0.1", int(address.partition(":")[2]))):
            assert (await answer_to(address, HEALTH)).startswith(b"HTTP/1.1 %d " % code)
            assert 200 == (await local.get("/healthz")).status_code
        last = HEALTH.replace(b"\r\n\r\n", b"\r\nconnection: close\r\n\r\n")
        async with asyncio.timeout(PATIENCE_S):
            while not (await answer_to(address, last)).startswith(b"HTTP/1.1 200 "):
                continue
