"""The volumes of kept revisions, and rollbacks to a revision whose data was deleted."""

import io
from unittest.mock import AsyncMock

import pytest

from meshswarm.actions.stacks import removal
from meshswarm.actions.volumes.survey import Survey
from meshswarm.cli.disks.pruning import unused
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.store.lookups.disks import Needs
from tests.cli.volumes.standby_cluster import DB

CONFLICT = 6
WEB = "image: 'web:1'"
DATA = Item(kind=ItemKind.VOLUME, id="t_data", is_own=True)
EMPTY = "t_db would start with an empty t_data"


def after(cluster, *lines):
    for line in lines:
        assert 0 == cluster.run(line), cluster.err
        cluster.settle()
    return cluster


@pytest.fixture
def orphaned(cluster):
    """Only revision 1 has the service `t_db`, whose volume is still there."""
    for services in ({"db": DB, "web": WEB}, {"web": WEB}):
        assert 0 == cluster.deploy(**services), cluster.err
        cluster.settle()
    assert "t_db" not in cluster.view.service_ids
    return cluster


def test_a_kept_revision_needs_the_volume_of_a_removed_service(orphaned):
    assert ["needed"] == [row["use"] for row in orphaned.rows("volume ls")]
    assert CONFLICT == orphaned.run("volume rm t_data")
    assert "needed by a rollback of stack t" in orphaned.err
    assert 0 == orphaned.run("stack rollback t --to 1 -d"), orphaned.err


@pytest.mark.parametrize("answer", ["y", "n", None])
def test_a_rollback_asks_before_a_service_starts_without_its_data(orphaned, monkeypatch, answer):
    after(orphaned, "volume rm --force t_data")
    terminal = io.StringIO(answer)
    terminal.isatty = lambda: answer is not None
    monkeypatch.setattr("sys.stdin", terminal)
    code = orphaned.run("stack rollback t --to 1 -d")
    assert ({"y": 0, "n": 1, None: CONFLICT}[answer], True) == (code, EMPTY in orphaned.err)
    assert (answer == "y") == ("t_db" in orphaned.view.service_ids)


def test_after_down_the_volume_can_go_and_a_rollback_needs_consent(guarded):
    guarded.settle()
    view = after(guarded, "down -p t --yes").view
    (offered,) = unused(
        view, Needs(view), view.find_node("n1"), [DATA], local_images=False, named_volumes=True
    )
    assert "with its data, which a rollback of stack t would use" == offered.message
    after(guarded, "volume rm t_data")
    assert (CONFLICT, True) == (guarded.run("rollback -p t -d"), EMPTY in guarded.err)
    assert (0, True) == (guarded.run("rollback -p t -d --yes"), EMPTY in guarded.err)


def test_the_rollback_of_one_service_needs_consent_too(guarded):
    guarded.settle()
    assert 0 == guarded.deploy(db="image: 'db:1'"), guarded.err
    guarded.settle()
    after(guarded, "volume rm --force t_data")
    assert (CONFLICT, True) == (guarded.run("service rollback t_db -d"), EMPTY in guarded.err)
    assert 0 == guarded.run("service rollback t_db -d --yes"), guarded.err


def test_down_of_one_service_deletes_its_volume_on_request(cluster, monkeypatch):
    removed = []

    async def remove(client, view, node, item, *, force, tell):
        cluster.settle()  # the next attempt finds that the task is gone
        Needs(view).check(node.id, item, force=force)
        removed.append(item)

    monkeypatch.setattr(removal, "remove", remove)
    monkeypatch.setattr(removal, "survey", AsyncMock(return_value=Survey({"idn1": [DATA]})))
    assert 0 == cluster.deploy(db=DB, web=WEB), cluster.err
    cluster.settle()
    after(cluster, "down -p t -v --yes db")
    assert [DATA] == removed


def test_the_history_says_that_a_rollback_has_taken_the_data_back(guarded):
    assert 0 == guarded.deploy(db=DB.replace("db:1", "db:2")), guarded.err
    guarded.settle()
    after(guarded, "stack rollback t --to 1 --with-data --yes -d", "stack history t")
    assert "rollback to 1; with its data" in guarded.out
