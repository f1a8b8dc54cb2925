"""The leader follows a real git server, with real child processes."""

import asyncio
import os
import re
import shutil
from unittest.mock import AsyncMock

import pytest

from meshswarm.errors import Unavailable
from meshswarm.features.git.decide import polls
from meshswarm.features.git.leader import children
from meshswarm.features.git.leader.children import Children
from meshswarm.features.git.leader.keys import AGE, age_seed
from meshswarm.features.git.leader.poller import Poller
from meshswarm.formats.sops_files import recipient_of
from meshswarm.model.access import Access
from meshswarm.model.git import SyncOutcome
from meshswarm.model.preview import PreviewPolicy
from meshswarm.store.commands import PutStack
from meshswarm.store.handlers.git import sources
from meshswarm.store.lookups.databases import database_use
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.topics.git import PauseSource, RemoveSource
from meshswarm.store.topics.volumes import HoldVolumes
from tests.support.following import following, idle_stack
from tests.support.managers import until
from tests.support.one_host import stack_of
from tests.support.sops import encrypted
from tools.rig import sops

pytestmark = pytest.mark.slow

SHOP, BLOG = "shop/compose.yml", "blog/compose.yml"


def image(git):
    return git.view.service_named("shop_web").spec.task.image


async def test_a_commit_deploys_only_the_stacks_that_differ(tmp_path):
    async with following(tmp_path) as git:
        first = git.server.commit({SHOP: idle_stack(), BLOG: idle_stack()})
        await git.add("shop", "blog")
        blog = git.row("blog")
        assert (blog.outcome, blog.reason, blog.applied.id) == (SyncOutcome.SUCCEEDED, "", first)
        files = {SHOP: idle_stack(2), BLOG: f"# a comment\n{idle_stack()}", "blog/README": "text"}
        second = await git.push(files, message="Ship 2", author="Bob")
        assert (image(git), git.row("blog")) == ("app:2", blog)
        made = latest_revision(git.view, "shop")
        assert (made.by, made.origin.author) == ("git@repo", "Bob")
        assert (made.note.commit, made.note.message) == (second, "Ship 2")
        await git.manager.propose(RemoveSource(name="repo"))
        await until(lambda: not any(git.cache.iterdir()))
        assert sorted(git.view.stacks) == ["blog", "shop"]


@pytest.mark.parametrize("number", [30, pytest.param(1_000, marks=pytest.mark.long)])
async def test_polls_without_a_change_write_nothing(tmp_path, monkeypatch, number):
    monkeypatch.setattr(sources, "MIN_POLL_S", 0)
    monkeypatch.setattr(children, "MAX_DEPLOYS", 1)

    async def assert_quiet(times):
        async with git.children.turn(AsyncMock()):  # so the deploying child has ended
            index = (await git.manager.read()).index
        for _ in range(times):
            await until(lambda seen=git.server.requests: git.server.requests > seen)
        assert git.view.index == index

    async with following(tmp_path) as git:
        git.server.commit({SHOP: idle_stack()})
        await git.add("shop", url=git.server.url("git"), poll_s=0.001)
        await assert_quiet(number)
        git.server.delete_branch()
        await until(lambda: "main" in git.source.trouble)
        await assert_quiet(10)
        assert image(git) == "app:1"


async def test_a_force_push_is_followed_with_a_lost_cache(tmp_path):
    async with following(tmp_path) as git:
        first = git.server.commit({SHOP: idle_stack(1)})
        git.server.commit({SHOP: idle_stack(2)})
        await git.add("shop")
        shutil.rmtree(git.cache)
        git.server.force_push(first)
        await git.settled()
        assert (image(git), git.row().applied.id) == ("app:1", first)


async def test_a_refused_commit_changes_nothing_until_the_source_gets_the_right(tmp_path):
    def stack(version, more=""):
        page = f"configs: {{page: {{content: '{version}'}}}}"
        return {SHOP: idle_stack(version, f"configs: [page], {more}") + page}

    async with following(tmp_path) as git:
        good = git.server.commit(stack(1))
        await git.add("shop")
        await git.push(stack(2, "x-meshswarm: {priority: 5}"))
        row = git.row()
        assert (row.outcome, row.applied.id) == (SyncOutcome.REFUSED, good)
        assert "git@repo may only change shop" in row.reason
        assert (image(git), git.view.configs["shop_page"].data) == ("app:1", b"1")
        await git.push({"README": "text"})
        assert git.row() == row
        await git.add("shop", access=Access())
        await git.push({SHOP: None})
        assert (image(git), git.row().outcome) == ("app:2", SyncOutcome.MISSING)


async def test_warnings_and_changes_of_files_by_hand_are_seen(tmp_path, capsys):
    def stack(version):
        web = idle_stack(version, "configs: [page], secrets: [key], volumes: ['./data:/data']")
        files = "configs: {page: {content: x}}\nsecrets: {key: {file: key}}"
        return {SHOP: web + files, "shop/key": "x"}

    async def output(*words):
        assert await git.cluster.command(*words) == 0
        return " ".join("".join(capsys.readouterr()).split())

    async with following(tmp_path) as git:
        git.server.commit(stack(1))
        await git.add("shop")
        await git.push(stack(2))
        assert "so the service gets an empty volume" in await output("git", "ls")
        events = await output("events", "--since", "1h")
        # The second config is the record of `./data`.
        assert (events.count("put config"), events.count("put secret")) == (2, 1)
        said = await output("config", "update", "shop_page", "--literal", "y", "-d")
        assert "stack shop follows git source repo" in said


async def test_warnings_outlast_a_leader_that_stops_once_the_stack_is_accepted(
    tmp_path, monkeypatch
):
    deploy = Children.deploy

    async def without_a_last_report(self, source, root, folder, attempt, take):
        async def slowly(*result):
            await asyncio.sleep(0.2)  # a child that did not wait would be ahead
            if git.row().outcome is SyncOutcome.PENDING:
                await take(*result)

        await deploy(self, source, root, folder, attempt, slowly)
        await asyncio.Event().wait()

    monkeypatch.setattr(Children, "deploy", without_a_last_report)
    async with following(tmp_path) as git:
        await git.manager.propose(PutStack(spec=stack_of(web="scale: 0")))
        web = idle_stack(1, "volumes: ['./data:/data'], ports: ['80:80'], networks: [own]")
        git.server.commit({SHOP: web + "networks: {own: {internal: true}}"})
        await git.add("shop")
        assert image(git) == "app:1"
        assert "shop_web publishes no port" in str(git.row().warnings)
        assert "so the service gets an empty volume" in str(git.row().warnings)
        assert "the repository changes it: image app -> app:1" in str(git.row().warnings)


async def test_a_deploy_whose_warnings_were_not_recorded_is_tried_again(tmp_path, monkeypatch):
    propose, present = Poller._propose, []

    async def failing_once(self, command):
        if getattr(command, "warnings", ()) and len(present) < 2:
            present.append("shop" in git.view.stacks)
            if len(present) == 1:
                return False
        return await propose(self, command)

    monkeypatch.setattr(Poller, "_propose", failing_once)
    monkeypatch.setattr(polls, "FIRST_RETRY_S", 0.01)
    async with following(tmp_path) as git:
        git.server.commit({SHOP: idle_stack(1, "volumes: ['./data:/data']")})
        await git.add("shop")
        assert (present, image(git), git.row().reason) == ([False, False], "app:1", "")
        assert "so the service gets an empty volume" in str(git.row().warnings)


async def test_a_commit_changes_a_databases_password_only_if_a_user_names_its_stack(tmp_path):
    def stack(password):
        db = f"image: 'postgres:17', environment: [POSTGRES_PASSWORD={password}], scale: 0"
        volume = "volumes: ['data:/var/lib/postgresql/data']"
        return {SHOP: f"services: {{db: {{{db}, {volume}}}}}\nvolumes: {{data: {{}}}}"}

    def task():
        return git.view.service_named("shop_db").spec.task

    async with following(tmp_path) as git:
        git.server.commit(stack("first"))
        await git.add("shop")
        held = HoldVolumes(
            service="shop_db",
            slot="1",
            node_id="n",
            names=("shop_data",),
            placed_at=1,
            database=database_use(git.view, task()),
        )
        await git.manager.propose(held)
        await git.push(stack("second"))
        assert "shop_db would ignore its new password" in git.row().reason
        assert "second" not in git.row().reason
        for options, password in (((), "first"), (("--stack", "shop"), "second")):
            assert await git.cluster.command("git", "sync", "-d", "--force", *options) == 0
            await git.settled()
            assert {"POSTGRES_PASSWORD": password} == task().environment


async def test_a_commit_leaves_data_behind_only_if_a_user_names_its_stack(tmp_path):
    def stack(folder, version=1):
        return {SHOP: idle_stack(version, f"volumes: ['./{folder}:/data']")}

    def volume():
        return git.view.service_named("shop_web").spec.task.mounts[0].source

    async def force(*options):
        assert await git.cluster.command("git", "sync", "-d", "--force", *options) == 0
        await git.settled()

    async with following(tmp_path) as git:
        git.server.commit(stack("data"))
        await git.add("shop")
        used = volume()
        held = HoldVolumes(service="shop_web", slot="1", node_id="n", names=(used,), placed_at=1)
        await git.manager.propose(held)
        await git.push(stack("moved"))
        assert f"without the data in {used}" in git.row().reason
        await force()
        await git.add("shop", poll_s=60)
        assert (git.row().needs_consent, volume()) == (True, used)
        git.server.commit(stack("other"))
        await force("--stack", "shop")  # the user has not seen this commit
        assert (git.row().needs_consent, volume()) == (True, used)
        await force("--stack", "shop")
        assert (git.row().outcome, volume()[:10]) == (SyncOutcome.SUCCEEDED, "shop_other")
        await until(lambda: git.row().warnings)
        assert f"without the data in {used}" in git.row().warnings[0]


async def test_drift_is_mended_unless_the_source_is_paused(tmp_path, monkeypatch):
    monkeypatch.setattr(polls, "MEND_AFTER_S", 0)
    async with following(tmp_path) as git:
        git.server.commit({SHOP: idle_stack()})
        await git.add("shop", mends=True)
        await git.manager.propose(PauseSource(name="repo"))
        assert await git.cluster.command("service", "scale", "-d", "shop_web=3") == 0
        assert git.row().drift["service shop_web"].by == "ops"
        await git.manager.propose(PauseSource(name="repo", is_paused=False))
        await until(lambda: not git.row().drift)
        assert git.view.service_named("shop_web").spec.replicas == 0
        assert (git.row().mending, git.row().revision) == ("ops", 1)


async def test_a_newer_commit_ends_a_stuck_deploy_and_an_outage_is_waited_out(
    tmp_path, monkeypatch
):
    deploy, calls = Children.deploy, []

    async def unreliable(*arguments):
        calls.append(git.row().reason)
        if len(calls) == 1:
            await arguments[-1]("step", "building")
            calls[0] = git.row().step
            git.server.commit({SHOP: idle_stack(2)})
            await asyncio.Event().wait()
        if len(calls) == 2:
            raise Unavailable("no node can build")
        await deploy(*arguments)

    monkeypatch.setattr(Children, "deploy", unreliable)
    monkeypatch.setattr(polls, "FIRST_RETRY_S", 0.01)
    async with following(tmp_path) as git:
        git.server.commit({SHOP: idle_stack()})
        await git.add("shop", poll_s=1)
        assert calls == ["building", "", "no node can build"]
        assert (image(git), git.row().revision, git.row().reason) == ("app:2", 1, "")


async def test_a_stack_that_was_deployed_by_hand_loses_neither_services_nor_data(tmp_path):
    async with following(tmp_path) as git:
        await git.manager.propose(PutStack(spec=stack_of(web="scale: 0", db="scale: 0")))
        bound = stack_of(name="blog", web="scale: 0, volumes: ['/srv/blog/data:/data']")
        await git.manager.propose(PutStack(spec=bound))
        before = git.view.services
        git.server.commit({SHOP: idle_stack(), BLOG: idle_stack(1, "volumes: ['./data:/data']")})
        await git.add("shop", "blog")
        assert "the repository lacks shop_db" in git.row().reason
        assert "write /srv/blog/data:/data" in git.row("blog").reason
        assert git.view.services == before
        await git.push({BLOG: idle_stack(1, "volumes: ['/srv/blog/data:/data']")})
        await until(
            lambda: "the repository changes it: image app -> app:1" in str(git.row("blog").warnings)
        )


async def test_a_stack_waits_for_the_one_before_it_and_says_why(tmp_path, monkeypatch):
    deploy = Children.deploy

    async def late(self, source, root, folder, *more):
        await until(lambda: "waits its turn" in str(git.view.git_stacks))
        if folder.stack == "shop" and not all(
            "shop_" in str(git.row(stack).events) for stack in ("blog", "wiki")
        ):
            raise Unavailable("no node can build")
        await deploy(self, source, root, folder, *more)

    monkeypatch.setattr(Children, "deploy", late)
    monkeypatch.setattr(children, "MAX_DEPLOYS", 1)
    monkeypatch.setattr(children, "QUIET_WAIT_S", 0)
    monkeypatch.setattr(polls, "FIRST_RETRY_S", 0.01)
    async with following(tmp_path) as git:
        file = idle_stack(1, "configs: [page]") + "configs:\n  page: "
        git.server.commit({SHOP: file + "{content: x}"})
        git.server.commit({BLOG: file + "{external: true, name: shop_page}"})
        joining = idle_stack() + "networks: {default: {external: true, name: shop_default}}"
        git.server.commit({"wiki/compose.yml": joining})
        await git.add("shop", "blog", "wiki")
        assert {row.outcome for row in git.view.git_stacks.values()} == {SyncOutcome.SUCCEEDED}
        await git.push({SHOP: file + "{content: y}"})
        await until(lambda: "blog_web keeps its present content" in str(git.row().warnings))


async def test_a_stack_that_waits_long_keeps_its_place_in_the_queue(monkeypatch):
    monkeypatch.setattr(children, "MAX_DEPLOYS", 1)
    queue, explained, served = Children(None, None), [], []
    second_waits = asyncio.Event()

    async def deploy(name, patience_s):
        async def explain(_):
            explained.append(name)
            await second_waits.wait()

        monkeypatch.setattr(children, "QUIET_WAIT_S", patience_s)
        async with queue.turn(explain):
            served.append(name)

    async with asyncio.TaskGroup() as group, queue.turn(lambda _: asyncio.sleep(0)):
        group.create_task(deploy("first", 0))
        await until(lambda: explained)
        group.create_task(deploy("second", 600))
        await until(lambda: children.QUIET_WAIT_S)
        second_waits.set()
    assert (served, explained) == (["first", "second"], ["first", "first"])


async def test_a_source_with_its_own_key_opens_no_file_of_another_source(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(sops.PROGRAM.parent), prepend=os.pathsep)
    async with following(tmp_path) as git:
        encryption = git.manager.manager_node.encryption
        copied = encrypted(b"x", recipient_of(await encryption.derived(AGE)))
        file = idle_stack(1, "secrets: [key]") + "secrets: {key: {file: key}}"
        git.server.commit({SHOP: file, "shop/key": copied})
        await git.add("shop", has_own_key=True)
        own = recipient_of(await age_seed(encryption, git.source.spec))
        assert (git.row().outcome, own in git.row().reason) == (SyncOutcome.REFUSED, True)
        await git.push({"shop/key": encrypted(b"x", own)})
        assert image(git) == "app:1"


async def test_a_leader_without_sops_holds_up_only_the_stack_that_needs_it(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    async with following(tmp_path) as git:
        recipient = recipient_of(await git.manager.manager_node.encryption.derived(AGE))
        file = idle_stack(1, "secrets: [key]") + "secrets: {key: {file: key}}"
        git.server.commit({SHOP: file, "shop/key": encrypted(b"x", recipient), BLOG: idle_stack()})
        await git.add("shop", "blog")
        await until(lambda: "blog" in git.view.stacks)
        assert await git.cluster.command("git", "ls", "--filter", "source=repo") == 0
        shown = capsys.readouterr().out
        assert re.findall(r"(?m)^(\w+) .*, unreadable", shown) == ["shop"]
        assert "unable to load shop" in shown
        assert "`sops` is not installed" in shown
        monkeypatch.setenv("PATH", str(sops.PROGRAM.parent), prepend=os.pathsep)
        await git.settled()
        assert (git.source.trouble, image(git)) == ("", "app:1")


async def test_matching_branches_wait_for_a_node_that_can_run_their_previews(tmp_path):
    async with following(tmp_path) as git:
        for branch in ("main", "mine/a", "other"):
            git.server.commit({SHOP: idle_stack()}, branch=branch)
        policy = PreviewPolicy(prefix="repo-", domain="pre.test")
        await git.add("shop", previews=policy, preview_branches="m*")
        await until(lambda: git.source.waiting)
        assert ["mine/a"] == list(git.source.waiting)
        assert "no node can run the preview" in git.source.waiting["mine/a"]
        git.server.delete_branch("mine/a")
        await git.settled()
        await until(lambda: not git.source.waiting)
