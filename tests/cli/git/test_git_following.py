"""`meshswarm git` with a real manager and a real git server."""

import io
import json
import re

import pytest

from meshswarm.actions.events import ignore
from meshswarm.actions.git import sources
from meshswarm.actions.git.source_spec import SourceChange
from meshswarm.actions.git.sources import keys_of
from meshswarm.client import connected
from meshswarm.errors import Denied, WaitTimedOut
from meshswarm.features.git.leader.keys import AGE, webhook_secret
from meshswarm.formats.sops_files import recipient_of
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.git import MAX_CA_BYTES, HookPort, LoginChange
from meshswarm.store.topics.git import PauseSource, PutSource, SyncSource
from tests.support.following import following, idle_stack, source_spec
from tests.support.git_server import git_server
from tests.support.http_api import free_address
from tests.support.managers import managers

pytestmark = pytest.mark.slow


@pytest.fixture
def git(capsys):
    async def run(world, *words, code=0):
        ended, said = await world.cluster.command("git", *words), capsys.readouterr()
        assert ended == code, said.err
        return said

    return run


async def test_a_source_is_added_synced_and_removed(tmp_path, git):
    async with following(tmp_path) as world:
        good, url = world.server.commit({"shop/compose.yml": idle_stack()}), world.server.url()
        assert "was removed again" in (await git(world, "add", f"{url}x", code=7)).err
        assert not world.view.git_sources
        assert "--path" in (await git(world, "add", url, code=5)).err
        (row,) = json.loads((await git(world, "add", url, "--path", "shop/", "-o", "json")).out)
        assert (row["name"], row["commit"], row["state"]) == ("shop", good, "synced")
        assert "repo: unchanged" in (await git(world, "add", url)).err

        world.server.commit({"shop/compose.yml": idle_stack(more="portz: 1")})
        said = (await git(world, "sync", code=3)).err
        assert "portz" in said
        assert f"- the stack runs commit {good[:7]} by" in said
        assert "stack shop stays" in (await git(world, "rm", "repo")).err
        assert (list(world.view.stacks), list(world.view.git_sources)) == (["shop"], [])


async def test_ssh_keys_are_made_once_and_a_new_host_key_needs_consent(tmp_path, git):
    async with following(tmp_path) as world:
        server, url = world.server, world.server.url("ssh")
        server.commit({"compose.yml": idle_stack()})
        closed = f"ssh://git@{free_address()}/repo"
        assert "error: cannot read the SSH keys" in (await git(world, "add", closed, code=7)).err
        await git(world, "add", url, "--host-key", "SHA256:other", code=4)
        assert not world.view.git_sources
        said = (await git(world, "add", url, code=4)).err
        assert server.fingerprint in said
        assert "keeps trying" in said
        server.allow(key := said.splitlines()[-1])
        await git(world, "sync")

        server.change_host_key()
        assert "--host-key" in (await git(world, "add", url, code=7)).err
        await git(world, "add", url, "--host-key", server.fingerprint)
        shown = json.loads((await git(world, "inspect", "-o", "json")).out)
        assert (shown["deploy_key"], shown["host_keys"]) == (key, [server.fingerprint])


async def test_a_token_is_kept_for_its_server_only(tmp_path, git, monkeypatch):
    async with following(tmp_path) as world:
        server, url = world.server, world.server.url("https")
        server.token = "the-token"
        server.commit({"compose.yml": idle_stack()})
        (tmp_path / "ca").write_bytes(server.ca * (MAX_CA_BYTES // len(server.ca)))
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"the-token\n")))
        await git(world, "add", url, "--token-file=-", "--user=ada", f"--ca-file={tmp_path}/ca")
        assert "repo: unchanged" in (await git(world, "add", url)).err
        assert set(server.logins) == {"ada:the-token"}
        assert b"the-token" not in world.source.spec.login.sealed
        with git_server(tmp_path) as other:
            other.token = "another"
            said = (await git(world, "add", other.url(), "--name=repo", code=7)).err
        assert "were not kept" in said
        assert "repo stays" in said
        assert (other.logins, world.source.spec.login) == ([], None)


async def test_keys_are_printed_with_and_without_a_source(tmp_path, git):
    async with following(tmp_path) as world:
        encryption, said = world.manager.manager_node.encryption, await git(world, "keys")
        assert said.out == recipient_of(await encryption.derived(AGE)) + "\n"
        await git(world, "add", world.server.url(), "-d")
        said = await git(world, "keys", "repo")
        shown = dict(re.findall(r"(.+): +(.+)", said.out))
        assert shown["webhook path"] == "/hooks/git/repo"
        assert shown["webhook secret"] == await webhook_secret(encryption, world.source)
        assert "no manager takes webhooks" in said.err


async def test_keys_names_the_port_of_a_manager_and_its_certificate(tmp_path, git, monkeypatch):
    port = HookPort(origin="https://n1.example:4780")
    monkeypatch.setattr("meshswarm.node.leader_features.HookPort", lambda: port)
    async with following(tmp_path) as world:
        await git(world, "add", world.server.url(), "-d")
        said = await git(world, "keys", "repo", "-o", "json")
        assert json.loads(said.out)["webhook_urls"] == [f"{port.origin}/hooks/git/repo"]
        assert "cert_file" in said.err


async def test_a_limited_key_only_syncs_and_pauses_the_sources_of_its_stacks(tmp_path):
    pair, access = keys.generate(), Access(role=AccessRole.DEPLOY, stacks=("shop", "docs"))
    peer = Peer(name="ci", role=PeerRole.CLIENT, public_key=pair.public, access=access)
    async with managers(tmp_path, 1, clients=(peer,)) as cluster:
        leader, spec = await cluster.leads(), source_spec("shop")
        await leader.propose(PutSource(spec=spec))
        await leader.propose(PutSource(spec=source_spec("wiki", "docs", name="shared")))
        await leader.propose(PutSource(spec=source_spec("blog", name="other")))
        async with connected(pair, name="ci", managers=[leader.peer]) as client:
            assert await sources.sync_source(client, "repo", ["shop"], None, ignore) == "repo"
            await sources.pause_source(client, "repo", is_paused=True)
            for forced in (None, [], ["docs"]):
                with pytest.raises(WaitTimedOut):  # nothing polls here
                    await sources.sync_source(client, "shared", forced, 0.1, ignore)
            for refused in (
                sources.sync_source(client, "shared", ["docs", "wiki"], None, ignore),
                sources.sync_source(client, "shared", ["wiki"], None, ignore),
                sources.pause_source(client, "shared", is_paused=True),
                client.propose(SyncSource(name="other")),
                client.propose(PauseSource(name="other", is_paused=True)),
                sources.remove_source(client, "repo", (), ignore),
                sources.add_source(client, SourceChange(url=spec.url), LoginChange(), None, ignore),
                keys_of(client, "repo"),
            ):
                with pytest.raises(Denied):
                    await refused
