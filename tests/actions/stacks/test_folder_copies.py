"""A working copy that lacks a file, or has an older one, has neither deleted nor edited it."""

import os
import shutil

import pytest

from meshswarm.errors import Conflict
from meshswarm.features.project_folders import decide
from meshswarm.features.project_folders.agent import on_disk
from meshswarm.store.topics.stack_revisions import RollBackStack
from tests.support.edited_folders import Cluster, git, read, write


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(on_disk.folders, "sync", lambda _: None)
    return Cluster(tmp_path)


def commit(cluster, files):
    write(cluster.project, {".gitignore": "dist/"})
    cluster.edit(files)
    for words in (["init"], ["add", "."], ["commit", "-m", "next"]):
        git(cluster.project, *words)


def check_out(cluster, origin, name, files):
    """Go on in a new clone that has these further files."""
    cluster.project = origin.parent / name / "shop"
    git(origin, "clone", origin, cluster.project)
    cluster.edit(files)


async def refused(cluster):
    before = read(cluster.volume), cluster.view
    with pytest.raises(Conflict) as refusal:
        await cluster.up()
    assert before == (read(cluster.volume), cluster.view)
    return [line.split(":")[0] for line in refusal.value.details]


@pytest.mark.parametrize("choice", ["keep", "send"])
async def test_a_laptop_does_not_undo_the_writes_that_moved_in(cluster, tmp_path, choice):
    cluster.edit({"ini": "1", "seed": "1"})
    laptop = shutil.copytree(cluster.project, tmp_path / "laptop/shop")
    await cluster.begin(written := {"seed": "app", "sub/x": "app", "w": "app"}, moves_in=True)
    cluster.project = laptop
    assert ["conf/seed"] == await refused(cluster)
    await cluster.up(choice)
    expected = written | {"ini": "1"} | ({"seed": "1"} if choice == "send" else {})
    assert expected == read(cluster.volume)
    assert [] == await cluster.up()
    cluster.edit({"ini": "2", "seed": None})
    await cluster.up()
    expected |= {"ini": "2", "seed": "app" if choice == "keep" else None}
    assert {name: text for name, text in expected.items() if text} == read(cluster.volume)


async def two_copies(cluster, tmp_path, files):
    await cluster.begin(files)
    first = cluster.project
    cluster.project = shutil.copytree(first, tmp_path / "other/shop")
    assert [] == await cluster.up()
    return first, cluster.project


async def test_a_copy_that_has_missed_changes_sends_only_its_own(cluster, tmp_path):
    first, _ = await two_copies(cluster, tmp_path, {"a": "1", "b": "1", "d/c": "1"})
    cluster.edit({"a": "2", "d": None, "new": "2"})
    await cluster.up()
    cluster.project = first
    assert [] == await cluster.up()
    assert cluster.has_said("another copy of the project has changed them: conf/a")
    cluster.edit({"b": "3", "d/e": "3"})
    await cluster.up()
    assert {"a": "2", "b": "3", "d/e": "3", "new": "2"} == read(cluster.volume)
    for text in "34":
        cluster.edit({"a": text})
        assert ["conf/a"] == await refused(cluster)
        await cluster.up("keep")
        assert ([], "2") == (await cluster.up(), read(cluster.volume)["a"])


async def test_a_file_does_not_replace_a_folder_with_files_of_another_copy(cluster, tmp_path):
    first, _ = await two_copies(cluster, tmp_path, {"d/a": "1"})
    cluster.edit({"d/b": "2"})
    await cluster.up()
    cluster.project = first
    cluster.edit({"d": "file"})
    assert ["conf/d", "conf/d/b"] == await refused(cluster)


async def test_after_a_restore_each_copy_sends_its_edits_again(cluster, tmp_path):
    first, second = await two_copies(cluster, tmp_path, {"a": "1", "b": "1"})
    backup = shutil.copytree(cluster.volume, tmp_path / "backup/_data")
    for cluster.project, files in ((first, {"a": "2"}), (second, {"b": "2"})):
        cluster.edit(files)
        await cluster.up()
    cluster.volume = backup
    for cluster.project in (first, second, first):
        await cluster.up()
    assert {"a": "2", "b": "2"} == read(cluster.volume)


async def test_generated_files_arrive_from_fresh_clones_only(cluster, monkeypatch):
    monkeypatch.setattr(decide, "KEPT_COPIES", 2)
    commit(cluster, {"a": "1"})
    os.utime((laptop := cluster.project) / ".git/description", (0, 0))
    await cluster.begin({"dist/app": "1"})
    for text in "234":
        check_out(cluster, laptop, text, {"dist/app": text})
        await cluster.up()
        assert text == read(cluster.volume)["dist/app"]
    cluster.project = laptop
    assert [] == await cluster.up()
    check_out(cluster, laptop, "old", {"dist/app": "stale"})
    os.utime(cluster.project / ".git/description", (0, 0))
    assert ["conf/dist/app"] == await refused(cluster)


async def test_no_clone_replaces_what_the_app_has_written_under_compose(cluster):
    commit(cluster, {"a": "1", "state": "1"})
    server = cluster.project
    await cluster.begin({"state": "app", "dist/app": "app"}, moves_in=True)
    assert [] == await cluster.up()
    check_out(cluster, server, "1", {"a": "2", "dist/app": "2"})
    assert ["conf/dist/app", "conf/state"] == await refused(cluster)
    await cluster.up("keep")
    check_out(cluster, server, "2", {"a": "3"})
    await cluster.up()
    assert {"a": "3", "state": "app", "dist/app": "app"} == read(cluster.volume)
    cluster.edit({"state": "2"})
    assert ["conf/state"] == await refused(cluster)


async def test_a_file_that_moved_in_is_the_users_once_git_has_it(cluster):
    await cluster.begin({"a": "1"}, moves_in=True)
    commit(cluster, {})
    origin = cluster.project
    for text in "12":
        check_out(cluster, origin, text, {"a": text})
        await cluster.up()
    assert {"a": "2"} == read(cluster.volume)


async def test_an_added_file_that_outlasts_a_rollback_is_no_conflict(cluster):
    await cluster.begin({"a": "1"})
    cluster.edit({"a": "2", "new": "2"})
    await cluster.up()
    await cluster.start()
    write(cluster.volume, {"new": "2, app"})
    await cluster.propose(RollBackStack(name="shop", to=1, builds_on=2))
    await cluster.start()
    await cluster.up()
    assert {"a": "2", "new": "2, app"} == read(cluster.volume)
    cluster.edit({"new": "3"})
    assert ["conf/new"] == await refused(cluster)


async def test_a_deploy_without_changes_says_nothing_about_the_folder(cluster):
    await cluster.begin({"a": "1"})
    lines = ("sent files of the project", "do not reach this host")
    assert all(map(cluster.has_said, lines))
    await cluster.up()
    assert not any(map(cluster.has_said, lines))
