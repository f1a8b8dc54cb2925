"""Polls and downloads from a real server over each protocol, with good and bad logins."""

import asyncio
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.errors import Denied, NotFound, Unavailable
from meshswarm.features.git.decide.addresses import parsed
from meshswarm.features.git.program import bounded
from meshswarm.features.git.program import clone as clones
from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import Login
from tests.support.dev import eventually
from tests.support.git_server import git_server

TOKEN = "a-token-of-the-test"
with_sshd = pytest.mark.slow
schemes = pytest.mark.parametrize(
    "scheme", ["http", "https", "git", pytest.param("ssh", marks=with_sshd)]
)


async def clone_over(scheme, server):
    url, login = server.url(scheme), Login()
    if scheme == "https":
        server.token, login = TOKEN, Login(token=TOKEN, ca=server.ca)
    if scheme == "ssh":
        private, public = clones.deploy_key("test")
        server.allow(public)
        known_hosts = clones.pinned(await clones.scan(parsed(url)), server.fingerprint)
        login = Login(private_key=private, known_hosts=known_hosts)
    return Clone(server.folder.parent / "clone", url, login)


@schemes
async def test_a_clone_follows_pushes_and_force_pushes(server, tmp_path, scheme):
    clone = await clone_over(scheme, server)
    first = server.commit({"shop/a": "1", "gone": "x"})
    assert await clone.head("") == ("main", first)
    assert (await clone.fetch("main")).id == first
    second = server.commit({"shop/a": "2"}, parent="")
    assert (await clone.fetch("main")).id == second
    await clone.write(second, tmp_path / "out")
    assert (tmp_path / "out/shop/a").read_text() == "2"
    assert not (tmp_path / "out/gone").exists()
    server.force_push(first)
    assert (await clone.fetch("main")).id == first


def with_login(clone, **changes):
    return Clone(clone.folder, clone.url, evolve(clone.login, **changes))


@pytest.fixture
def processes(tmp_path, monkeypatch):
    """Return a function that lists the arguments and variables of the test's living clients."""
    monkeypatch.setenv("No_Proxy", f"{tmp_path}.mark")  # programs inherit and ignore this spelling

    def living():
        found = []
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if f"{tmp_path}.mark".encode() in (variables := (folder / "environ").read_bytes()):
                    found.append((folder / "cmdline").read_bytes() + variables)
        return found

    return living


@schemes
async def test_a_missing_repository_or_branch_is_not_found(server, scheme):
    clone = await clone_over(scheme, server)
    with pytest.raises(NotFound, match="is empty or has no default branch"):
        await clone.fetch("")
    server.commit({"a": "1"})
    await clone.fetch("main")
    server.commit({}, branch="old/refs/heads/main")
    server.delete_branch()
    with pytest.raises(NotFound, match="has no branch main"):
        await clone.fetch("main")
    with pytest.raises(NotFound, match="there is no repository at"):
        await Clone(clone.folder, f"{clone.url}x", clone.login).head("main")


@schemes
async def test_a_cancelled_fetch_leaves_no_process_and_shows_no_secret(server, scheme, processes):
    server.commit({"a": "1"})
    clone = await clone_over(scheme, server)
    await clone.fetch("main")
    with server.hanging():
        before = server.requests
        async with asyncio.TaskGroup() as group:
            task = group.create_task(clone.fetch("main"), name="fetch")
            await asyncio.to_thread(eventually, lambda: server.requests > before)
            seen = b"".join(processes())
            task.cancel()
        eventually(lambda: not processes())
    assert b"--depth=1" in seen
    seen += b"".join(path.read_bytes() for path in clone.folder.rglob("*") if path.is_file())
    assert [
        secret for secret in (TOKEN, "Authorization", "PRIVATE KEY") if secret.encode() in seen
    ] == []


async def test_a_server_that_hangs_runs_into_the_limits(server, clone, monkeypatch, processes):
    server.commit({"a": "1"})
    await clone.fetch("main")
    monkeypatch.setattr(clones, "HEAD_S", 0.1)
    monkeypatch.setattr(bounded, "STALL_S", 0.1)
    with server.hanging():
        with pytest.raises(Unavailable, match=r"took more than 0\.1 s"):
            await clone.head("main")
        with pytest.raises(Unavailable, match=r"no progress for 0\.1 s"):
            await clone.fetch("main")
        eventually(lambda: not processes())


@pytest.mark.slow
def test_git_and_its_children_end_with_a_killed_manager(server, processes):
    call = f"run(['git', 'ls-remote', '{server.url()}'], {{}}, 600)"
    script = f"from {bounded.__name__} import asyncio, run; asyncio.run({call})"
    with server.hanging(), subprocess.Popen([sys.executable, "-c", script]) as manager:
        eventually(lambda: server.requests)
        seen = b"".join(processes())
        manager.kill()
        eventually(lambda: not processes())
    assert b"git-remote-http" in seen


@with_sshd
async def test_ssh_needs_the_deploy_key_and_the_known_host_key(server):
    clone = await clone_over("ssh", server)
    with pytest.raises(Denied, match="refuses the cluster's deploy key"):
        await with_login(clone, private_key=clones.deploy_key("")[0]).head("main")
    with pytest.raises(Denied, match="has changed or is unknown"):
        await with_login(clone, known_hosts="").head("main")
    server.change_host_key()
    with pytest.raises(Denied, match="has changed or is unknown"):
        await clone.head("main")


def test_a_fingerprint_of_ssh_keygen_pins_one_key():
    first, second = (f"host {clones.deploy_key('')[1]}\n" for _ in range(2))
    printed = subprocess.check_output(["ssh-keygen", "-lf-"], input=second, text=True).split()[1]
    assert clones.pinned(f"# a comment\n{first}{second}", printed) == second
    with pytest.raises(Denied, match="no SSH key with the fingerprint"):
        clones.pinned(first, printed)


async def test_https_needs_the_token_and_a_trusted_certificate(server):
    clone = await clone_over("https", server)
    with pytest.raises(Unavailable, match="authority of its own"):
        await with_login(clone, ca=b"").head("main")
    for user, token in [("", ""), ("", "wrong"), ("ada", 'o"d\nd')]:
        with pytest.raises(Denied, match="without a valid token"):
            await with_login(clone, user=user, token=token).head("main")
    assert set(server.logins) == {"x-access-token:wrong", 'ada:o"d\nd'}


async def test_only_requests_without_a_token_follow_a_redirect(server, tmp_path):
    with git_server(tmp_path) as other:
        commit_id, place = other.commit({"a": "1"}), other.url().removesuffix("/repo.git")
        server.answer = lambda path: (301, {"Location": place + path}, b"")
        clone = await clone_over("http", server)
        with pytest.raises(Unavailable, match="a token follows no redirect"):
            await with_login(clone, token=TOKEN).fetch("main")
        assert other.requests == 0
        assert (await clone.fetch("main")).id == commit_id


async def test_a_token_works_where_the_server_insists_on_the_suffix(server, tmp_path):
    commit_id, server.token = server.commit({"a": "1"}), TOKEN
    server.answer = lambda path: None if ".git" in path else (301, {"Location": "/repo.git"}, b"")
    clone = Clone(tmp_path / "clone", server.url().removesuffix(".git"), Login(token=TOKEN))
    assert (await clone.fetch("main")).id == commit_id


async def test_a_server_of_static_files_is_named_as_the_reason(server):
    refs = f"{server.commit({'a': '1'})}\trefs/heads/main\n".encode()
    server.answer = lambda path: (200, {}, refs) if "/info/refs" in path else (404, {}, b"")
    with pytest.raises(Unavailable, match="git-http-backend"):
        await (await clone_over("http", server)).fetch("main")


async def test_the_words_of_a_server_stay_short_text_without_the_token(server):
    body = f"\x1b[31mbad {TOKEN}\x07\u202e {'x' * 1000}\nmore".encode()
    server.answer = lambda _: (500, {"Content-Type": "text/plain"}, body)
    with pytest.raises(Unavailable, match=r"bad \.\.\.") as raised:
        await (await clone_over("https", server)).head("main")
    assert raised.value.message.isprintable()
    assert len(raised.value.message) < 300


@pytest.mark.parametrize("scheme", ["http", "git", "ssh"])
async def test_a_closed_port_gives_a_message_with_the_reason_and_no_duration(tmp_path, scheme):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"{scheme}://127.0.0.1:{closed.getsockname()[1]}/a"
        with pytest.raises(Unavailable, match=r"refused|connect to server") as raised:
            await Clone(tmp_path, url, Login()).head("main")
        assert " ms" not in raised.value.message
        with pytest.raises(Unavailable, match="no SSH server answers"):
            await clones.scan(parsed(url))


async def test_the_proxy_of_the_node_is_used(server, tmp_path, monkeypatch):
    with git_server(tmp_path) as proxy:
        proxy.answer = lambda _: (502, {}, b"")
        monkeypatch.setenv("http_proxy", proxy.url().removesuffix("/repo.git"))
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        with pytest.raises(Unavailable, match="error: 502"):
            await (await clone_over("http", server)).head("main")
    assert server.requests == 0


async def test_a_missing_program_is_named_with_its_package(clone, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unavailable, match="install the package git"):
        await clone.fetch("main")
    with pytest.raises(Unavailable, match="install the package openssh-client"):
        await clones.scan(parsed(clone.url))
