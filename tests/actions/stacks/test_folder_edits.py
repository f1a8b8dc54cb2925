"""Edits of a writable folder reach its volume. The node's part is real, on a folder of the test."""

import asyncio
import os
import shutil
import time
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.folders import listing, record
from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.errors import Conflict, Denied, Invalid, Unavailable
from meshswarm.features.project_folders import access, messages, states
from meshswarm.features.project_folders.agent import on_disk
from meshswarm.mesh.peers import PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.node import NodeState
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutStack, RemoveConfig, RemoveStack
from meshswarm.store.topics.stack_revisions import RollBackStack
from tests.support.edited_folders import VOLUME, Cluster, git, read, write

SQLITE = "SQLite format 3\0"


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(on_disk.folders, "sync", lambda _: None)
    return Cluster(tmp_path)


async def test_edits_arrive_and_replace_the_tasks_and_the_writes_of_the_app_stay(cluster):
    await cluster.begin({"a": "1", "b": "1", "old/c": "1", "state": "1", "eaten": "1"})
    write(cluster.volume, {"state": "2", "old/log": "2", "eaten": None})
    assert ([], []) == (await cluster.planned(), await cluster.up())
    cluster.edit({"a": "2", "b": None, "old": None, "new/d": "2", "link": "-> a"})
    verbs = ["a changed", "b removed", "link added", "new/d added", "old/c removed"]
    assert ["folder conf changed", *(f"file conf/{x}" for x in verbs)] == await cluster.planned()
    assert "1" == read(cluster.volume)["a"]
    assert ["shop_web"] == await cluster.up()
    expected = {"a": "2", "link": "-> a", "new/d": "2", "old/log": "2", "state": "2"}
    assert expected == read(cluster.volume)
    cluster.proposed.clear()
    assert ([], []) == (await cluster.planned(), await cluster.up())
    assert [PutStack] == [type(command) for command in cluster.proposed]


CONFLICTS = {
    "both edit": ({"a": "mine"}, {"a": "app"}),
    "both add": ({"n": "mine"}, {"n": "app"}),
    "the user deletes": ({"a": None}, {"a": "app"}),
    "the app deletes": ({"a": "mine"}, {"a": None}),
    "the app has files in a replaced folder": ({"d": "mine"}, {"d/app": "app"}),
    "the app has replaced the folder": ({"d/n": "mine"}, {"d": "app"}),
}


@pytest.mark.parametrize("choice", ["send", "keep"])
@pytest.mark.parametrize(("mine", "theirs"), CONFLICTS.values(), ids=CONFLICTS)
async def test_a_conflict_changes_nothing_until_the_user_chooses(cluster, mine, theirs, choice):
    await cluster.begin({"a": "1", "b": "1", "d/x": "1"})
    cluster.edit(mine | {"b": "2"})
    write(cluster.volume, theirs)
    before = read(cluster.volume), cluster.view
    with pytest.raises(Conflict, match="both you and the app") as refusal:
        await cluster.up()
    assert [f"conf/{next(iter(mine))[0]}"] == [x.split(":")[0] for x in refusal.value.details]
    assert f"--on-conflict {choice}`" in refusal.value.hint
    assert before == (read(cluster.volume), cluster.view)
    await cluster.up(choice)
    assert "2" == read(cluster.volume)["b"]
    for name, text in (mine if choice == "send" else theirs).items():
        assert text == read(cluster.volume).get(name)
    assert [] == await cluster.up()


async def test_taking_the_version_of_the_app_ends_a_conflict(cluster):
    await cluster.begin({"a": "1"})
    cluster.edit({"a": "mine"})
    write(cluster.volume, {"a": "app"})
    with pytest.raises(Conflict) as refusal:
        await cluster.up()
    assert "`meshswarm cp shop_web:/conf/a a.app`" in refusal.value.hint
    for text in ("app", "merged"):
        cluster.edit({"a": text})
        await cluster.up()
        assert {"a": text} == read(cluster.volume)


async def test_a_write_after_the_comparison_is_not_overwritten(cluster):
    await cluster.begin({"a": "1", "b": "1"})
    cluster.edit({"a": "2", "b": "2"})
    cluster.before_apply, task = lambda: write(cluster.volume, {"b": "app"}), cluster.task()
    with pytest.raises(Conflict, match="the app has changed 'b' meanwhile"):
        await cluster.up()
    assert ({"a": "1", "b": "app"}, task) == (read(cluster.volume), cluster.task())


async def test_a_link_of_the_app_never_leads_an_edit_out_of_the_volume(cluster, tmp_path):
    await cluster.begin({"d/a": "1", "d/b": "1", "f": "1"})
    write(outside := tmp_path / "outside", {"a": "1", "b": "1"})
    write(cluster.volume, {"d": f"-> {outside}", "f": f"-> {outside}/a"})
    cluster.edit({"d/a": "2", "d/b": None, "f": "2"})
    with pytest.raises(Conflict):
        await cluster.up()
    await cluster.up("send")
    assert {"d/a": "2", "f": "2"} == read(cluster.volume)
    assert {"a": "1", "b": "1"} == read(outside)


async def test_an_edited_file_keeps_its_mode_in_the_volume_but_for_the_executable_bit(cluster):
    await cluster.begin({"key": "1", "run": "1", "tool": "1"})
    for name, mode in {"key": 0o600, "run": 0o640, "tool": 0o700}.items():
        (cluster.volume / name).chmod(mode)
    cluster.edit({"key": "2", "tool": "2", "new": "2"})
    for name, mode in {"run": 0o755, "new": 0o4750}.items():
        (cluster.project / "conf" / name).chmod(mode)
    await cluster.up()
    modes = {path.name: path.stat().st_mode & 0o7777 for path in cluster.volume.iterdir()}
    assert {"key": 0o600, "run": 0o750, "tool": 0o700, "new": 0o750} == modes


@pytest.mark.parametrize("left", [None, "/", "1"], ids=["missing", "empty", "placeholder"])
async def test_a_missing_or_empty_folder_deletes_nothing(cluster, left):
    await cluster.begin({".gitkeep": "1", "up/photo": "1"})
    write(cluster.project, {"conf": None} | {"conf/.gitkeep" if left == "1" else "conf": left})
    assert [] == await cluster.up()
    assert {".gitkeep": "1", "up/photo": "1"} == read(cluster.volume)
    assert cluster.has_said("keeps what this copy of the project lacks")


async def test_a_clone_deletes_only_tracked_files_and_the_sender_the_others(cluster, tmp_path):
    files = {"a": "1", "b": "1", "up/photo": "1", "up/spam": "1"}
    write(cluster.project, {".gitignore": "up/"} | {f"conf/{x}": "1" for x in files})
    for words in (["init"], ["add", "."], ["commit", "-m", "first"]):
        git(cluster.project, *words)
    await cluster.begin({})
    sender, cluster.project = cluster.project, tmp_path / "clone/shop"
    git(tmp_path, "clone", sender, cluster.project)
    assert [] == await cluster.up()
    git(cluster.project, "rm", "conf/b")
    await cluster.up()
    assert ["a", "up/photo", "up/spam"] == sorted(read(cluster.volume))
    cluster.project = sender
    cluster.edit({"b": None, "up/spam": None})
    await cluster.up()
    assert ["a", "up/photo"] == sorted(read(cluster.volume))


async def test_the_stale_copy_of_a_database_never_reaches_the_live_one(cluster):
    files = {"pg/PG_VERSION": "17", "pg/base/1": "1", "pg/base/2": "1", "a": "1"}
    await cluster.begin(files)
    cluster.edit({"pg/base/1": "stale", "pg/base/2": None, "pg/base/3": "stale"})
    assert [] == await cluster.up("send")
    assert cluster.has_said("conf/pg has the files of a database")
    cluster.edit({"pg": None})
    await cluster.up()
    assert "1" == read(cluster.volume)["pg/base/1"]
    assert files == read(cluster.volume)


async def test_a_file_of_sqlite_is_replaced_only_on_request_and_without_its_journal(cluster):
    await cluster.begin({"db": SQLITE})
    write(cluster.volume, {"db-wal": "orders"})
    cluster.edit({"db": f"{SQLITE}tests", "db-wal": "tests"})
    with pytest.raises(Conflict, match="both you and the app"):
        await cluster.up()
    await cluster.up("send")
    assert {"db": f"{SQLITE}tests"} == read(cluster.volume)


async def test_the_task_of_an_earlier_revision_takes_the_edits_back(cluster):
    first = {"a": "1", "b": "1", "c": "1", "d/x": "1"}
    await cluster.begin(first)
    for files in ({"a": "2", "d": "file"}, {"a": "broken", "b": None, "c": "2", "n/e": "2"}):
        cluster.edit(files)
        await cluster.up()
        await cluster.start()
    write(cluster.volume, {"c": "app"})
    await cluster.propose(RollBackStack(name="shop", to=1, builds_on=3))
    await cluster.start()
    assert first | {"c": "app"} == read(cluster.volume)
    cluster.edit({"a": "mended", "c": "1"})
    assert ["shop_web"] == await cluster.up()
    assert {"a": "mended", "c": "app", "d": "file", "n/e": "2"} == read(cluster.volume)


async def test_an_old_task_that_restarts_during_the_release_does_not_cost_the_edit(cluster):
    await cluster.begin({"a": "1"})
    old = cluster.task()
    cluster.edit({"a": "2"})
    await cluster.up()
    for spec, text in ((old, "1"), (None, "2")):
        await cluster.start(spec)
        assert {"a": text} == read(cluster.volume)


async def test_a_refused_stack_takes_the_edits_back(cluster, monkeypatch):
    await cluster.begin({"a": "1"})
    cluster.edit({"a": "2"})
    propose = cluster.propose

    async def refuse(command):
        if isinstance(command, PutStack):
            raise Denied("not today")
        return await propose(command)

    monkeypatch.setattr(cluster, "propose", refuse)
    with pytest.raises(Denied):
        await cluster.up(rollback_on_failure=False)
    assert {"a": "1"} == read(cluster.volume)


async def test_a_moved_volume_is_current_and_a_restored_one_gets_the_edits_again(cluster, tmp_path):
    await cluster.begin({"a": "1", "b": "1"})
    for text in "23":
        cluster.edit({"a": text, f"new{text}": text})
        await cluster.up()
        write(cluster.volume, {f"new{text}": None})
        shutil.copytree(cluster.volume, tmp_path / text / "_data")
    cluster.volume = tmp_path / "3/_data"
    assert [] == await cluster.up()
    cluster.volume = tmp_path / "2/_data"
    assert ["file conf/a changed", "file conf/new3 added"] == await cluster.planned()
    assert ["shop_web"] == await cluster.up()
    assert {"a": "3", "b": "1", "new3": "3"} == read(cluster.volume)


@pytest.mark.parametrize("swaps", range(3))
async def test_a_crash_between_two_files_leaves_one_version(cluster, monkeypatch, swaps):
    class Killed(BaseException):
        pass

    def swap(*arguments, **options):
        if next(left, None) is None:
            raise Killed
        real(*arguments, **options)

    await cluster.begin({"a": "1", "b": "1"})
    cluster.edit({"a": "2", "b": None, "c": "2"})
    real, left = on_disk._swap, iter(range(swaps))
    with monkeypatch.context() as patch, pytest.raises(Killed):  # noqa: PT012
        patch.setattr(on_disk, "_swap", swap)
        await cluster.up()
    await cluster.start()
    assert {"a": "1", "b": "1"} == read(cluster.volume)
    assert ["shop_web"] == await cluster.up()
    assert {"a": "2", "c": "2"} == read(cluster.volume)


async def test_edits_between_down_and_up_arrive(cluster):
    await cluster.begin({"a": "1", "b": "1"})
    await cluster.propose(RemoveStack(name="shop"))
    cluster.edit({"a": "2", "b": None})
    await cluster.up()
    assert {"a": "2"} == read(cluster.volume)


async def test_a_part_of_the_folder_gets_the_edits_too(cluster):
    cluster.mounting(web="./conf:/conf", proxy="'./conf/in:/in:ro'", other="/x")
    await cluster.begin({"in/a": "1"})
    cluster.edit({"in/a": "2"})
    assert ["shop_proxy"] == await cluster.up(only={"shop_proxy"})
    assert {"in/a": "2"} == read(cluster.volume)
    await cluster.start()
    assert {"in/a": "2"} == read(cluster.volume)
    assert ["shop_web"] == await cluster.up()


@pytest.mark.parametrize(
    "volumes",
    ["./conf:/conf, './words:/words:ro', /x", "/x, './words:/words:ro', ./conf:/conf"],
    ids=["first", "last"],
)
async def test_the_deploy_after_an_edit_changes_nothing_beside_other_mounts(cluster, volumes):
    cluster.mounting(web=volumes, proxy="/x, './conf/in:/in:ro'")
    write(cluster.project, {"words/a": "1"})
    await cluster.begin({"in/a": "1"})
    cluster.edit({"in/a": "2"})
    assert ["shop_proxy", "shop_web"] == await cluster.up()
    assert ([], []) == (await cluster.planned(), await cluster.up())


async def test_a_volume_of_release_0_6_is_compared_with_the_archive_that_filled_it(cluster):
    await cluster.begin({"a": "1", "state": "1", "up/photo": "1"})
    await cluster.propose(RemoveConfig(name=f"{VOLUME}.sent"))
    write(cluster.volume, {"state": "app"})
    cluster.edit({"up": None})
    assert [] == await cluster.up()
    cluster.edit({"a": "2"})
    await cluster.up()
    assert {"a": "2", "state": "app", "up/photo": "1"} == read(cluster.volume)


async def test_without_that_archive_only_files_that_were_touched_since_count(cluster):
    await cluster.begin({"a": "1", "state": "1", "eaten": "1"})
    await cluster.propose(RemoveConfig(name=f"{VOLUME}.sent"))
    await cluster.propose(RemoveStack(name="shop"))
    write(cluster.volume, {"state": "app", "eaten": None})
    filled_ms = time.time_ns() // 10**6 + 1
    ((key, row),) = cluster.view.held_volumes.items()
    held = cluster.view.held_volumes.set(key, evolve(row, since_ms=filled_ms))
    cluster.view = evolve(cluster.view, held_volumes=held)
    while (cluster.project / "conf/a").stat().st_ctime_ns < filled_ms * 10**6:
        cluster.edit({"a": "2", "new": "2"})
    with pytest.raises(Conflict) as refusal:
        await cluster.up()
    assert ["conf/a", "conf/new"] == [line.split(":")[0] for line in refusal.value.details]
    await cluster.up("send")
    assert {"a": "2", "new": "2", "state": "app"} == read(cluster.volume)


async def test_without_that_archive_a_fresh_clone_changes_nothing(cluster, monkeypatch):
    await cluster.begin({"a": "1"})
    await cluster.propose(RemoveConfig(name=f"{VOLUME}.sent"))
    monkeypatch.setattr("meshswarm.actions.stacks.contents._pinned", lambda *_: asyncio.sleep(0))
    cluster.edit({"a": "1"})
    assert [] == await cluster.up()


@pytest.mark.parametrize("why", ["it is down", "it still runs meshswarm 0.6.0"])
async def test_a_node_that_cannot_take_edits_refuses_only_an_edited_folder(cluster, why):
    await cluster.begin({"a": "1"})
    old = evolve(cluster.view.nodes["id-a"].description, meshswarm_version="0.6.0")
    cluster.change_node(**({"state": NodeState.DOWN} if "down" in why else {"description": old}))
    assert [] == await cluster.up()
    cluster.edit({"a": "2"})
    with pytest.raises(Unavailable, match=rf"a cannot get the edits in \./conf: {why}"):
        await cluster.up()


async def test_a_large_edit_travels_in_pieces_and_so_does_a_large_record(cluster, monkeypatch):
    monkeypatch.setattr(record, "_PIECE_BYTES", 100)
    await cluster.begin({"a": "1"})
    for text in ("ab" * (3 << 20), "small"):
        cluster.edit({"a": text, "b": "2", "caf\udce9": "3"})
        await cluster.up()
        assert read(cluster.project / "conf") == read(cluster.volume)
    stored = await record.read_record(cluster, VOLUME)
    names = {name for name in cluster.view.configs if ".sent" in name}
    assert stored.endings
    assert {f"{VOLUME}.sent{ending}" for ending in ("", *stored.endings)} == names


async def test_the_record_goes_with_the_last_copy_of_the_volume(cluster):
    cluster.edit({"a": "1"})
    await cluster.up()
    await record.drop_record(cluster, VOLUME)
    await cluster.propose(RemoveStack(name="shop"))
    assert [f"{VOLUME}.sent"] == list(cluster.view.configs)
    await record.drop_record(cluster, VOLUME)
    assert not cluster.view.configs


def test_an_unchanged_file_of_a_large_folder_is_read_once(cluster, monkeypatch):
    monkeypatch.setattr(listing, "REMEMBERED_BYTES", 0)
    monkeypatch.setattr(listing, "SETTLED_NS", -(10**9))
    cluster.edit({"a": "1", "b": "1"})
    listing.listing_of(str(cluster.project), "conf")
    cluster.edit({"b": "longer"})
    monkeypatch.setattr(listing, "state_at", lambda path: f"read {path.name}")
    found = listing.listing_of(str(cluster.project), "conf").states
    assert (states.FILE, "read b") == (found["a"][0], found["b"])


async def test_a_folder_beyond_the_limit_is_left_alone(cluster, monkeypatch):
    await cluster.begin({"a": "1", "b": "1"})
    monkeypatch.setattr(listing, "MAX_ENTRIES", 1)
    cluster.edit({"a": "2"})
    assert [] == await cluster.up()
    assert cluster.has_said("conf has more than 1 files, so its changes here are not sent")


async def test_a_limited_key_edits_only_the_folders_of_its_stack(cluster):
    await cluster.begin({"a": "1"})
    cluster.proposed.clear()
    cluster.edit({"a": "2"})
    await cluster.up()
    own = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    for command in cluster.proposed:
        check_command(command, "ci", own, cluster.view)

    def check(method, rights):
        peer = SimpleNamespace(name="ci", role=PeerRole.CLIENT, access=rights)
        call = NodeCall(peer=peer, node_id="id-a", method=method, body={"volume": VOLUME})
        access.METHODS[method].check(cluster.view, call)

    for method in access.METHODS:
        check(method, own)
        for other in (evolve(own, stacks=("bank",)), Access(role=AccessRole.VIEW)):
            with pytest.raises(Denied):
                check(method, other)


@pytest.mark.parametrize("path", ["../a", "/a", "a/../../b", "", "a\0"])
async def test_a_node_refuses_paths_outside_the_folder(cluster, path):
    os.makedirs(cluster.volume)
    step = messages.Step(
        before="", after="0" * 16, changes=(messages.Change(path=path, have="", want="d"),)
    )
    for call, payload in ((cluster.server.look, [path]), (cluster.server.apply, step)):
        with pytest.raises(Invalid, match="not a path inside"):
            await call(
                SimpleNamespace(body={"volume": VOLUME}, payloads=[messages.packed(payload)])
            )
