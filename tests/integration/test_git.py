"""Three real nodes follow a real git server, also while their leaders die."""

import asyncio
import json
import random
import time

import pytest

from meshswarm.model.git import SyncOutcome
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.view import Table
from tests.support.dev import dev_cluster, eventually, process_service
from tests.support.following import idle_stack
from tests.support.git_server import git_server
from tests.support.live_files import contents_of
from tests.support.sops import encrypted, sops_on_path  # noqa: F401 -- a fixture
from tools.bench.lab import Lab

pytestmark = pytest.mark.slow

PASSWORD = b"correct horse battery staple"


def state(dev):
    async def read():
        async with Lab(dev.directory).client() as client:
            return await client.read(*Table)

    return asyncio.run(read())


def all_take_part(dev):
    nodes = json.loads(dev.try_("cluster", "status", "-o", "json").stdout or "{}").get("nodes", ())
    return ["Follower", "Follower", "Leader"] == sorted(str(node["raft_state"]) for node in nodes)


def shop(version, command="exec sleep 1000", check="true"):
    """A service with a secret, and a second service that shows whether the whole stack returns."""
    more = f"""
      update_config: {{monitor: 1s}}
      rollback_config: {{monitor: 0s}}
    healthcheck: {{test: "{check}", interval: 200ms, start_interval: 200ms, start_period: 1h}}
    secrets: [password]
  idle: {{image: "app:{version}", pull_policy: never, scale: 0}}
secrets: {{password: {{file: ./password}}}}"""
    return {"shop/compose.yml": process_service(replicas=1, command_=command, more=more)}


@pytest.mark.usefixtures("sops_on_path")
def test_pushes_over_ssh_are_deployed_or_undone(tmp_path):
    with git_server(tmp_path) as server, dev_cluster(tmp_path) as dev:
        recipient = dev.run("git", "keys").strip()
        server.commit(shop(1) | {"shop/password": encrypted(PASSWORD, recipient)})
        refused = dev.try_("git", "add", server.url("ssh"), "--path", "shop", "--allow=process")
        key = state(dev).git_sources["repo"].spec.login.deploy_key
        assert key in refused.stdout + refused.stderr
        server.allow(key)
        dev.run("git", "sync")
        (task,) = dev.tasks("shop_web")

        good = server.commit(shop(2) | {"shop/password": encrypted(PASSWORD, recipient)})
        dev.run("git", "sync")
        assert [task["id"] for task in dev.tasks("shop_web")] == [task["id"]]

        server.commit(shop(3, check="false"), message="Never becomes healthy")
        dev.run("git", "sync", "--detach")
        eventually(lambda: state(dev).git_stacks["shop"].outcome is SyncOutcome.DEPLOYING)
        server.commit(shop(4, "exit 3") | {"shop/password": encrypted(b"other", recipient)})
        assert dev.try_("git", "sync").returncode == 9
        eventually(lambda: revisions_of(state(dev), "shop")[-1].outcome.value == "succeeded")
        view = state(dev)
        rows = revisions_of(view, "shop")
        assert [row.outcome.value for row in rows[2:]] == ["superseded", "rolled_back", "succeeded"]
        assert (view.git_stacks["shop"].applied.id, rows[-1].spec) == (good, rows[1].spec)

        files = contents_of(dev.directory)
        contents = b"".join(content for path, content in files.items() if "git" in path.parts)
        assert b"ENC[" in contents
        assert PASSWORD not in contents + repr(view).encode()


@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.long)])
def test_leaders_that_die_during_syncs_lose_no_commit_and_keep_the_order(tmp_path, kills):
    """The leader dies or freezes at a random point of a sync. Sometimes a newer commit follows."""
    stacks, pushed, chance = ("blog", "shop"), [], random.Random(1)
    applied = {stack: {} for stack in stacks}

    def push():
        number = len(pushed)
        text = idle_stack(number, "configs: [page]") + f"configs: {{page: {{content: '{number}'}}}}"
        pushed.append(server.commit({f"{stack}/compose.yml": text for stack in stacks}))

    def has_newest():
        view, number = state(dev), len(pushed) - 1
        for stack in stacks:
            for row in revisions_of(view, stack):
                applied[stack][row.number] = pushed.index(row.origin.id)
                assert row.spec.services[0].task.image == f"app:{pushed.index(row.origin.id)}"
        return all(
            (row.applied.id, row.outcome, view.configs[f"{row.name}_page"].data)
            == (pushed[-1], SyncOutcome.SUCCEEDED, b"%d" % number)
            for row in view.git_stacks.values()
        )

    with git_server(tmp_path) as server, dev_cluster(tmp_path) as dev:
        push()
        began_s = time.monotonic()
        dev.run(
            "git",
            "add",
            server.url(),
            "--poll=1d",
            "--allow=process",
            *(f"--path={stack}" for stack in stacks),
        )
        sync_s = time.monotonic() - began_s
        for stop, start in [("kill", "start")] * kills + [("pause", "resume")] * (kills // 2):
            leader = dev.leader()
            push()
            dev.run("git", "sync", "--detach")
            time.sleep(chance.uniform(0, sync_s * 0.7))
            dev.dev(stop, leader)
            if stop == "pause" or chance.random() < 0.5:
                push()
                dev.run("git", "sync", "--detach")
            eventually(has_newest)
            dev.dev(start, leader)
            eventually(lambda: all_take_part(dev))  # or the next kill could end the majority
        assert has_newest()
    for revisions in applied.values():
        commits = [revisions[number + 1] for number in range(len(revisions))]
        assert commits == sorted(set(commits))
