"""The webhooks of git servers, on the HTTP port of a real manager."""

import asyncio
import hmac
import json
import ssl
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import urlencode

import httpx2
import pytest

from meshswarm.api import git_hooks
from meshswarm.errors import Unavailable
from meshswarm.features.git.leader.keys import webhook_secret
from meshswarm.model.git import Commit, Reading
from meshswarm.node.leader_features import hook_port
from meshswarm.store.topics.git import Found, PauseSource, PutSource, RecordPoll
from tests.api.test_login import on_port
from tests.support.following import source_spec
from tests.support.http_api import free_address, serving, settings_of
from tests.support.lag import PATIENT, leader_and_laggard
from tests.support.managers import OPS, managers
from tests.support.patience import PATIENCE_S

PATH = "/hooks/git/repo"


def push(after="new", branch="main", **more):
    return json.dumps({"ref": f"refs/heads/{branch}", "after": after, **more}, indent=1)


class Sender:
    def __init__(self, manager, http, secret):
        self.manager, self.http, self.secret = manager, http, secret

    def signed(self, body):
        return hmac.new(self.secret.encode(), body.encode(), "sha256").hexdigest()

    async def post(self, body, headers=None):
        headers = headers or {"X-Hub-Signature-256": f"sha256={self.signed(body)}"}
        return (await self.http.post(PATH, content=body, headers=headers)).status_code

    async def polls(self):
        return (await self.manager.read()).git_sources["repo"].asked - 1


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(git_hooks, "INTERVAL_S", 0)


@asynccontextmanager
async def sending(tmp_path, count=1):
    """Send over TLS under a foreign name; to a follower if there is one."""
    async with managers(tmp_path, count) as cluster:
        leader, address = await cluster.leads(), free_address()
        manager = next((member for member in cluster.members if member is not leader), leader)
        await manager.propose(PutSource(spec=source_spec("shop")))
        source, node = (await manager.read()).git_sources["repo"], manager.manager_node
        readings = {"shop": Reading(fingerprint=b"1")}
        found = Found(branch="main", commit=Commit(id="known"), readings=readings)
        await manager.propose(RecordPoll(name="repo", edition=source.edition, asked=1, found=found))
        http = httpx2.AsyncClient(
            base_url=f"https://{address}",
            verify=ssl.create_default_context(
                cadata=(await node.http_access.authority()).pem.decode()
            ),
            headers={"Host": "cluster.example.com"},
            timeout=PATIENCE_S,
            trust_env=False,
        )
        async with serving(manager, listen=address), http:
            yield Sender(manager, http, await webhook_secret(node.encryption, source))


async def test_each_kind_of_server_causes_a_poll_at_any_manager(tmp_path):
    async with sending(tmp_path, 3) as sender:
        body = push(message="a+b = 100% \n_")
        form, signed = urlencode({"payload": body}), sender.signed(body)
        requests = [
            (body, None),
            (form, None),
            (form, {"X-Gitea-Signature": signed, "X-Gitea-Event": "push"}),
            (body, {"X-Forgejo-Signature": signed}),
            (body, {"X-Gitlab-Token": sender.secret, "X-Gitlab-Event": "Push Hook"}),
            ('{"push": {}}', {"X-Hub-Signature": "sha256=" + sender.signed('{"push": {}}')}),
            (push(message="x" * git_hooks.KEPT_BYTES), None),
            ("[" * 100_000, None),
            (push("known"), None),  # it may take back the commit that is being read
        ]
        assert [await sender.post(*request) for request in requests] == [202] * len(requests)
        assert await sender.polls() == len(requests)


async def test_a_manager_that_lags_takes_the_webhook_of_a_new_source(tmp_path):
    async with managers(tmp_path, settings=PATIENT) as cluster:
        leader, follower = await leader_and_laggard(cluster)
        await leader.propose(PutSource(spec=source_spec("shop")))
        source = (await leader.read()).git_sources["repo"]
        secret = await webhook_secret(leader.manager_node.encryption, source)
        async with on_port(follower) as http:
            assert await Sender(follower, http, secret).post(push()) == 202


async def test_webhooks_without_news_write_no_log_entry(tmp_path):
    async with sending(tmp_path) as sender:
        ping = {"X-GitHub-Event": "ping", "X-Hub-Signature-256": f"sha256={sender.signed('{}')}"}
        assert await sender.post("{}", ping) == 200
        for body in (push(branch="x"), urlencode({"payload": push(branch="x")})):
            assert await sender.post(body) == 200
        assert await sender.polls() == 0
        await sender.manager.propose(PauseSource(name="repo"))
        assert await sender.post(push()) == 200


async def test_a_wrong_secret_and_an_unknown_source_look_the_same(tmp_path):
    async with sending(tmp_path) as sender:
        answers = [
            await sender.http.post(path, content=push(), headers=headers)
            for path, headers in [
                (PATH, {}),
                (PATH, {"X-Gitlab-Token": b"\xff"}),
                (PATH, {"X-Gitea-Signature": sender.signed(push("other"))}),
                (f"{PATH}2", {"X-Gitlab-Token": sender.secret}),
            ]
        ]
        assert {(answer.status_code, answer.text) for answer in answers} == {(403, answers[0].text)}
        assert (await sender.http.get(PATH)).status_code == 401
        assert (await sender.http.post(f"{PATH}/services/create")).status_code == 401
        assert await sender.polls() == 0


async def test_a_body_has_limits_of_size_and_time(tmp_path, monkeypatch):
    async with sending(tmp_path) as sender:
        monkeypatch.setattr(git_hooks, "MAX_BYTES", 10)
        assert await sender.post(push()) == 413
        monkeypatch.setattr(git_hooks, "BODY_S", 0.01)
        reader, writer = await asyncio.open_connection("127.0.0.1", sender.http.base_url.port)
        writer.write(
            f"POST {PATH} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\n".encode()
        )
        assert b" 408 " in await reader.readline()
        writer.close()
        await writer.wait_closed()


async def test_webhooks_during_a_proposal_share_the_next_one_and_its_error():
    proposed = []

    async def propose(command):
        proposed.append(command)
        await asyncio.sleep(0)
        if len(proposed) == 1:
            flood.extend(tasks.create_task(asker.ask(backend, "repo")) for _ in range(100))
            await asyncio.sleep(0)
        elif len(proposed) == 2:
            raise Unavailable("no leader")

    backend = SimpleNamespace(manager=SimpleNamespace(proposals=SimpleNamespace(propose=propose)))
    asker, flood = git_hooks._Asker(), []
    async with asyncio.TaskGroup() as tasks:
        assert (await asker.ask(backend, "repo")).status_code == 202
    assert {(await request).status_code for request in flood} == {503}
    assert (await asker.ask(backend, "repo")).status_code == 202
    assert len(proposed) == 3


@pytest.mark.parametrize(
    ("http", "origin"),
    [
        ({"listen": "0.0.0.0:8443", "enabled": False}, ""),
        ({"listen": "[::1]:8443"}, "http://[::1]:8443"),
        ({"listen": "0.0.0.0:8443"}, "https://192.0.2.1:8443"),
        ({"listen": "[::]:8443", "names": ("a.example",)}, "https://a.example:8443"),
    ],
)
def test_a_manager_names_the_address_of_its_webhooks(tmp_path, http, origin):
    manager = SimpleNamespace(name="n1", keys=OPS, address="192.0.2.1:4747")
    assert hook_port(settings_of(manager, tmp_path, **http)).origin == origin
