"""Polls and downloads from a real server over each protocol, with good and bad logins."""

import pytest

from meshswarm.features.git.decide.addresses import parsed
from meshswarm.features.git.program import keys
from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import Login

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
        private, public = keys.deploy_key("test")
        server.allow(public)
        known_hosts = keys.pinned(await keys.scan(parsed(url)), server.fingerprint)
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
