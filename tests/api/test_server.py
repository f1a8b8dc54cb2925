"""The HTTP server's sockets, its checks of health, and the rights of its callers."""

import socket
import stat

import httpx2
import pytest
from attrs import evolve

from meshswarm.api import server, sockets
from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.api.forwarding import listening
from meshswarm.errors import Denied
from meshswarm.model.access import Access, AccessRole
from tests.support.http_api import on_socket, serving
from tests.support.managers import OPS_PEER, idle_service, managers, until


async def test_a_manager_without_a_quorum_is_healthy_but_not_ready(tmp_path):
    async with managers(tmp_path, count=2) as cluster:
        first, second = cluster.members
        async with serving(first) as backend, on_socket(backend) as http:
            await first.read()
            assert 200 == (await http.get("/readyz")).status_code
            await second.stop()
            assert 503 == (await http.get("/readyz")).status_code
            assert 200 == (await http.get("/healthz")).status_code


async def test_a_caller_has_its_own_rights_and_its_name_is_in_the_log(tmp_path):
    viewer = evolve(OPS_PEER, access=Access(role=AccessRole.VIEW))
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        with pytest.raises(Denied, match="ops has the role view"):
            await backend.client_of(viewer).propose(idle_service("web"))
        await backend.client_of(LOCAL_ADMIN).propose(idle_service("web"))
        lines = [line async for line in backend.client_of(viewer).log()]
        assert ["(socket)"] == [line.by for line in lines if "web" in line.words]


async def test_a_taken_port_is_logged_and_used_once_it_is_free(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(server, "RETRY_S", 0.01)
    caplog.set_level("INFO", "meshswarm.api")
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        async with (
            managers(tmp_path, count=1) as cluster,
            serving(cluster.members[0], listen=address),
            httpx2.AsyncClient(trust_env=False) as http,
        ):
            await until(lambda: f"cannot serve HTTP listen={address}" in caplog.text)
            other.close()
            await until(lambda: f"serving HTTP listen={address}" in caplog.text)
            assert "ok\n" == (await http.get(f"http://{address}/healthz")).text


async def test_a_server_that_is_off_opens_no_socket(tmp_path):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], enabled=False) as backend,
    ):
        assert not backend.settings.http_socket.exists()


async def test_no_port_is_public_without_a_setting(tmp_path, monkeypatch):
    with listening() as forwarded:
        assert "127.0.0.1" == forwarded.getsockname()[0]
    families, listen = [], socket.socket.listen
    async with managers(tmp_path, count=1) as cluster:
        monkeypatch.setattr(
            socket.socket,
            "listen",
            lambda sock, *n: families.append(sock.family) or listen(sock, *n),
        )
        async with serving(cluster.members[0]) as backend, on_socket(backend) as http:
            assert 200 == (await http.get("/ui/")).status_code
    assert [socket.AF_UNIX] == families


def test_the_socket_is_private_and_replaces_only_a_dead_one(tmp_path):
    path = tmp_path / ("long" * 40) / "docker.sock"
    with sockets.unix_socket(path) as listener:
        assert 0o600 == stat.S_IMODE(path.stat().st_mode)
        with pytest.raises(OSError, match="in use"), sockets.unix_socket(path):
            pass
        listener.close()
        with sockets.unix_socket(path):
            assert path.is_socket()
    assert not path.exists()


def test_another_file_is_not_replaced_by_the_socket(tmp_path):
    path = tmp_path / "docker.sock"
    path.write_text("mine")
    with pytest.raises(FileExistsError), sockets.unix_socket(path):
        pass
    assert "mine" == path.read_text()
