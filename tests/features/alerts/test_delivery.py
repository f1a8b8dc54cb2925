"""Real managers deliver alerts to webhooks on loopback and to commands."""

import asyncio
import json
import os
import shlex
import socket
from contextlib import asynccontextmanager

import pytest
from attrs import evolve

from meshswarm.cluster.outbound import command
from meshswarm.cluster.outbound.http_client import post
from meshswarm.errors import Invalid
from meshswarm.features.alerts.decide import firing
from meshswarm.features.alerts.leader import notifier
from meshswarm.ids import NodeId
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.alert import SEALED_RECEIVER, webhook_of, words_of
from meshswarm.model.backup import BackupPlan
from meshswarm.model.file import Secret
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.store.commands import RegisterNode
from meshswarm.store.topics.backups import PutBackupPlan
from meshswarm.store.topics.nodes import ForgetNode
from tests.support.alerts import BUSY, OK, own_certificate, webhook
from tests.support.managers import OPS_PEER, managers, until

WORKER = RegisterNode(
    node_id=NodeId("idw1"),
    name="w1",
    role=NodeRole.WORKER,
    address="",
    incarnation=1,
    labels={},
    description=NodeDescription(),
)
"""It never sends a heartbeat, so the leader declares it down."""


@pytest.fixture(autouse=True)
def hurry(monkeypatch):
    for name, value in {"LOOK_S": 0.02, "DUE_S": 0.02, "RETRY_MS": 20, "MAX_RETRY_MS": 200}.items():
        monkeypatch.setattr(notifier, name, value)
    monkeypatch.setattr(firing, "GATHER_MS", 0)
    monkeypatch.setattr(firing, "PAUSE_MS", 0)


@asynccontextmanager
async def alerting(tmp_path, count, client=OPS_PEER):
    """Managers with their notifiers. `kill` ends a manager together with its notifier."""
    async with managers(tmp_path, count, clients=(client,)) as cluster:
        await until(lambda: all(member.manager_node for member in cluster.members))
        parts = {
            member: cluster.tasks.create_task(notifier.Notifier(member.manager_node, "prod").run())
            for member in cluster.members
        }

        async def kill(manager):
            parts[manager].cancel()
            await manager.stop()

        try:
            yield cluster, kill
        finally:
            for part in parts.values():
                part.cancel()


def view_of(manager):
    return manager.manager_node.driver.feed.view


async def test_a_message_outlives_failures_and_a_leader_that_dies_while_it_sends(
    tmp_path, capsys, caplog
):
    async with webhook() as hook, alerting(tmp_path, 3) as (cluster, kill):
        assert 0 == await cluster.command("alert", "add", "chat", "--webhook", hook.url)
        hook.answer = BUSY
        await cluster.members[0].propose(WORKER)
        await until(lambda: len(hook.bodies) >= 3)
        capsys.readouterr()
        assert 0 == await cluster.command("alert", "status", "-o", "json")
        fires, waits = json.loads(printed := capsys.readouterr().out)
        assert ("node_lost/w1", "firing") == (fires["name"], fires["state"])
        assert "chat has not got node_lost/w1: the webhook answered 503" in waits["message"]

        hook.answer, before = None, len(hook.bodies)
        await until(lambda: len(hook.bodies) > before)
        hook.answer = OK
        await kill(dead := await cluster.leads())
        leader = await cluster.leads(not_=dead)
        await until(lambda: not view_of(leader).notifications)
        assert len(hook.bodies) > before + 1
        assert all(hook.bodies[0] == body for body in hook.bodies)
        assert hook.bodies[0]["text"].startswith("[prod] FIRING: node w1 is down")

        await leader.propose(ForgetNode(node_id=WORKER.node_id))
        await until(lambda: hook.bodies[-1]["status"] == "resolved")
        assert "[prod] RESOLVED: node w1 is back, or was removed" == hook.bodies[-1]["text"]
        assert 2 == len({body["id"] for body in hook.bodies})
        for asked in (("alert", "ls", "-o", "json"), ("cluster", "log")):
            assert 0 == await cluster.command(*asked)
        assert "sesame" not in printed + "".join(capsys.readouterr()) + caplog.text
        assert b"sesame" not in view_of(leader).alert_receivers["chat"].sealed


@pytest.fixture
def quick_signs(monkeypatch):
    for name in ("LOOK_S", "HEARTBEAT_S", "RETRY_S", "ALONE_S"):
        monkeypatch.setattr(notifier, name, 0.02)


@pytest.mark.usefixtures("quick_signs")
async def test_a_manager_without_a_majority_sends_one_alert_and_no_heartbeat(tmp_path):
    async with webhook() as chat, webhook() as watch, alerting(tmp_path, 2) as (cluster, kill):
        assert 0 == await cluster.command("alert", "add", "chat", "--webhook", chat.url)
        assert 0 == await cluster.command("alert", "add", "watch", "--heartbeat", watch.url)
        await until(lambda: len(watch.bodies) >= 2)
        left, chat.answer = await cluster.leads(), BUSY
        (other,) = (member for member in cluster.members if member is not left)
        await kill(other)
        await until(lambda: len(chat.bodies) >= 2)
        heartbeats = len(watch.bodies)
        await until(lambda: len(chat.bodies) >= 6)
        chat.answer, refused = OK, len(chat.bodies)
        await until(lambda: len(chat.bodies) > refused)
        assert heartbeats == len(watch.bodies)
        other.start()
        await until(lambda: chat.bodies[-1]["status"] == "resolved")
        alert, end = chat.bodies[refused : refused + 2]
        assert alert == chat.bodies[refused - 1]
        assert f"FIRING: manager {left.name} finds no majority" in alert["text"]
        assert f"RESOLVED: manager {left.name} is part of a majority again" in end["text"]


@pytest.mark.usefixtures("quick_signs")
async def test_a_watcher_gets_no_alerts_and_its_failure_is_shown(tmp_path, capsys):
    async with webhook() as watch, alerting(tmp_path, 1) as (cluster, _):
        (leader,), watch.answer = cluster.members, BUSY
        assert 3 == await cluster.command("alert", "add", "watch", "--heartbeat", "no url")
        assert 0 == await cluster.command("alert", "add", "watch", "--heartbeat", watch.url)
        assert 3 == await cluster.command("alert", "add", "watch", "--webhook", watch.url)
        await leader.propose(WORKER)
        await until(lambda: view_of(leader).alerts and len(watch.bodies) >= 2)
        assert not view_of(leader).notifications
        assert 0 == await cluster.command("alert", "status", "-o", "json")
        assert "not get its heartbeats: the webhook answered 503" in capsys.readouterr().out
        watch.answer = OK
        await until(lambda: not view_of(leader).alert_receivers["watch"].test_error)
        row, before = view_of(leader).alert_receivers["watch"], len(watch.bodies)
        await until(lambda: len(watch.bodies) > before + 2)
        assert row == view_of(leader).alert_receivers["watch"]  # heartbeats stay out of the log
        assert {"alive"} == {body["status"] for body in watch.bodies}


@pytest.mark.usefixtures("quick_signs")
async def test_a_cluster_on_hold_sends_only_tests(tmp_path):
    async with webhook() as hook, alerting(tmp_path, 1) as (cluster, _):
        (leader,) = cluster.members
        assert 0 == await cluster.command("alert", "add", "first", "--command", "true")
        await leader.propose(WORKER)
        await until(lambda: view_of(leader).alerts)
        (key,) = view_of(leader).secrets_keys
        plan = BackupPlan(repository="/r", repository_id="r", series="s", sealed=b"", key_id=key)
        await leader.propose(PutBackupPlan(plan=evolve(plan, is_held=True)))
        assert 0 == await cluster.command("alert", "add", "chat", "--webhook", hook.url)
        assert 0 == await cluster.command("alert", "add", "watch", "--heartbeat", hook.url)
        assert 0 == await cluster.command("alert", "test", "chat")
        assert ["test"] == [body["status"] for body in hook.bodies]
        (held,) = view_of(leader).backup_plans.values()
        await leader.propose(PutBackupPlan(plan=evolve(held, is_held=False)))
        await until(lambda: {"test", "alive", "firing"} == {body["status"] for body in hook.bodies})


async def test_a_refused_message_is_reported_and_blocks_no_later_one(tmp_path, capsys, caplog):
    async with webhook() as hook, alerting(tmp_path, 1) as (cluster, _):
        (leader,) = cluster.members
        words = ("alert", "add", "chat", "--webhook", hook.url, "--payload", "ntfy")
        assert 0 == await cluster.command(*words)
        hook.takes = lambda _head, _text: False
        await leader.propose(WORKER)
        await until(lambda: any(n.attempts > 3 for n in view_of(leader).notifications.values()))
        await leader.propose(ForgetNode(node_id=WORKER.node_id))
        await until(lambda: len(view_of(leader).notifications) == 2)
        assert 0 == await cluster.command("alert", "status", "-o", "json")
        assert "has not got node_lost/w1: the webhook answered 400" in capsys.readouterr().out

        hook.takes = lambda _head, text: "FIRING" not in text
        await until(lambda: not view_of(leader).notifications)
        refusal, later = hook.bodies
        assert "REFUSED: the webhook answered 400 to a message about 1 change;" in refusal
        assert "[prod] RESOLVED: node w1 is back, or was removed" == later
        assert "alerts=node_lost/w1: the webhook answered 400" in caplog.text


async def test_receivers_are_added_tested_replaced_and_removed(tmp_path, capsys, monkeypatch):
    got = tmp_path / "got $HOME; `id`"
    async with webhook() as hook, alerting(tmp_path, 1) as (cluster, _):

        async def run(*words):
            return await cluster.command("alert", *words), "".join(capsys.readouterr())

        for effect in ("created", "unchanged"):
            assert (
                effect in (await run("add", "ops", "--command", f"tee {shlex.quote(str(got))}"))[1]
            )
        assert 0 == (await run("test", "ops"))[0]
        assert "[prod] TEST: alerts reach the receiver ops" == json.loads(got.read_text())["text"]

        assert "updated" in (await run("add", "ops", "--webhook", hook.url))[1]
        hook.answer = None
        monkeypatch.setattr(notifier, "DELIVERY_S", 0.05)
        code, said = await run("test", "ops")
        assert (1, True) == (code, "the webhook took longer than 0.05 s" in said)

        row = view_of(cluster.members[0]).alert_receivers["ops"]
        sealed = {"sealed": row.sealed, "digest": row.digest, "key_id": row.key_id}
        sealed |= dict.fromkeys(("version", "created_at_ms", "updated_at_ms"), 1)
        with pytest.raises(Invalid, match="reserved"):
            cluster.members[0].manager_node.encryption.opened(
                Secret(name=SEALED_RECEIVER + "ops", **sealed)
            )

        assert 3 == (await run("add", "no name", "--webhook", hook.url))[0]
        assert 2 == (await run("add", "ops"))[0]
        assert [0, 5, 5] == [(await run(verb, "ops"))[0] for verb in ("rm", "rm", "test")]


async def test_only_admins_manage_receivers_and_everybody_sees_what_fires(tmp_path):
    deployer = evolve(OPS_PEER, access=Access(role=AccessRole.DEPLOY))
    async with alerting(tmp_path, 1, deployer) as (cluster, _):
        asked = ("add ops --command true", "rm ops", "test ops", "ls", "status")
        assert [4, 4, 4, 4, 0] == [await cluster.command("alert", *a.split()) for a in asked]


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (b"HTTP/1.1 100 Go on\r\n\r\nHTTP/1.1 204 Done\r\n\r\n", ""),
        (b"HTTP/1.1 404 sesame\r\n\r\nno /sesame", "the webhook answered 404"),
        (
            b"HTTP/1.1 307 Moved\r\nLocation: /other\r\n\r\n",
            "the webhook answered 307, and redirects are not followed",
        ),
        (b"", "the webhook did not answer with HTTP"),
        (b"220 mail\r\n\r\n", "the webhook did not answer with HTTP"),
        (b"HTTP/1.1 100 Go on\r\n\r\n" * 3_000, "the webhook did not answer with HTTP"),
    ],
    ids=range(6),
)
async def test_a_webhook_gets_one_request_and_only_its_status_is_kept(answer, error):
    async with webhook() as hook:
        hook.answer = answer
        url = hook.url.replace("//", "//ada:p%40ss@") + "/é?a=%20#part"
        assert error == await post(webhook_of(url), b"{}")
        (head,) = hook.heads
        assert head.startswith("POST /sesame/%C3%A9?a=%20 HTTP/1.1\r\n")
        assert "Authorization: Basic YWRhOnBAc3M=\r\n" in head


async def test_a_webhook_with_tls_needs_a_trusted_certificate(tmp_path, monkeypatch):
    async with webhook(own_certificate(file := tmp_path / "hook.pem")) as hook:
        assert "certificate is not trusted" in await post(webhook_of(hook.url), b"1")
        monkeypatch.setenv("SSL_CERT_FILE", str(file))
        assert ("", [2]) == (await post(webhook_of(hook.url), b"2"), hook.bodies)


async def test_a_closed_port_is_named_without_the_path():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        error = await post(webhook_of(f"http://127.0.0.1:{unused.getsockname()[1]}/sesame"), b"{}")
    assert "the leader cannot reach the webhook: Connection refused" == error


@pytest.mark.parametrize(
    "url",
    ["sesame", "file:///sesame", "http:///sesame", "http://a:x/sesame", "http://a/sesame\r\nX: 1"],
)
def test_a_wrong_url_is_refused_without_being_repeated(url):
    with pytest.raises(Invalid) as refusal:
        webhook_of(url)
    assert "sesame" not in repr(refusal.value)


@pytest.mark.parametrize("text", ["", "a 'b", "./notify", "cat > file", "A=1 notify", "a \udcff"])
def test_a_command_that_cannot_work_is_refused(text):
    with pytest.raises(Invalid):
        words_of(text)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["true"], ""),
        (["/nowhere"], "the leader cannot start /nowhere: No such file or directory"),
        (
            ["sh", "-c", "echo no $0 >&2; exit 3", "sesame"],
            "the command exited with code 3: no ...",
        ),
        (["sh", "-c", "kill $$"], "the command was ended by signal 15"),
        (["sh", "-c", 'test -z "$NOTIFY_SOCKET"'], ""),
    ],
)
async def test_a_command_says_how_it_failed_without_its_arguments(words, error, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", "of the node")
    assert error == await command.run(words, b"x" * 200_000)


async def test_a_command_that_hangs_is_killed_with_its_children(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)

    def read():
        try:
            return os.read(reader, 9)
        except BlockingIOError:  # a writer is alive
            return None

    async with asyncio.TaskGroup() as tasks:
        words = ["sh", "-c", '(echo here; sleep 600) > "$0" & wait', str(pipe)]
        running = tasks.create_task(command.run(words, b""))
        await until(lambda: read() == b"here\n")
        running.cancel()
    await until(lambda: read() == b"")
    os.close(reader)
