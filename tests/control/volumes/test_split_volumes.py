"""A volume that release 0.6 has split is a problem, until a move merges its parts."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Invalid
from meshswarm.features.volume_transfers.decide import merged_by, parts_to_merge, plan_move
from meshswarm.model.host_data import TOGETHER
from meshswarm.model.volume_transfer import TransferKind, TransferPhase
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_in
from meshswarm.store.commands import PutService, RemoveStack
from meshswarm.store.topics.volumes import BeginTransfer, ClaimTransfer, ReportTransfer
from tests.actions.standby.test_protection import DB, WEB, Shop
from tests.control.volumes.test_shared_volumes import APART, running, scale


def split(service=WEB):
    """Return a cluster in which each of three replicas has its own volume, without asking."""
    shop = Shop().up("", web=f"{service}, scale: 3, {APART}")
    assert problems(shop) == []
    spec = shop.view.find_service("shop_web").spec
    shop.do(PutService(spec=evolve(spec, labels={**spec.labels, TOGETHER: "true"})))
    return shop


def problems(shop):
    return [row for row in problems_in(shop.view, shop.now_ms) if row.code is Code.VOLUME_SPLIT]


def merge_one(shop, target, source):
    plan = plan_move(shop.view, "shop_files", source, target)
    move = {"names": plan.names, "source": source, "target": target.id}
    merges = merged_by(shop.view, plan, target)
    shop.do(BeginTransfer(id=source, kind=TransferKind.MOVE, merges=merges, **move))
    while not (row := shop.view.volume_transfers[source]).phase.is_over:
        if row.worker is not None:
            attempt = {"id": source, "node_id": row.worker, "phase": row.phase, "attempt": 1}
            warning = "kept both" if row.phase is TransferPhase.COPYING else ""
            shop.do(ClaimTransfer(**attempt))
            shop.do(ReportTransfer(**attempt, is_done=True, warning=warning))
        shop.wait(2_000)
        assert target.id in {task.node_id for task in running(shop)}, "the target serves on"
    assert (row.phase, row.message) == (TransferPhase.DONE, "kept both")


def test_a_split_stack_runs_on_is_reported_and_gets_its_standby_after_a_merge():
    shop = split()
    before = running(shop)
    shop.wait(120_000)
    assert running(shop) == before
    (problem,) = problems(shop)
    assert problem.sentence == "shop_files is split over a, b and c: each node has different files"
    assert problem.command == "meshswarm volume move shop_files --merge"

    shop.up(web=f"{WEB}, scale: 3, command: [new]")
    assert (shop.groups(), shop.has_told("volume move shop_files --merge")) == (set(), True)
    assert len({task.node_id for task in running(shop)}) == 3

    target, sources = parts_to_merge(shop.view, "shop_files", None)
    assert target.id == shop.view.held_volumes["shop_web.1"].node_id
    for source in sources:
        merge_one(shop, target, source)
    shop.wait(10_000)
    assert ([task.node_id for task in running(shop)], problems(shop)) == ([target.id] * 3, [])
    assert shop.up(web=f"{WEB}, scale: 3, command: [new]").groups() == {("shop_files",)}


def test_the_part_of_a_replica_that_was_scaled_away_counts_too():
    shop = split()
    scale(shop, "shop_web", 1)
    shop.wait(10_000)
    target, sources = parts_to_merge(shop.view, "shop_files", None)
    assert (len(problems(shop)), len(sources)) == (1, 2)
    merge_one(shop, target, sources[0])
    with pytest.raises(Invalid, match="has no part"):
        parts_to_merge(shop.view, "shop_files", shop.view.nodes[sources[0]])


def test_replicas_that_have_run_apart_share_their_volume_only_after_a_merge():
    shop = Shop().up("", web=f"{WEB}, scale: 2, {APART}")
    with pytest.raises(Conflict, match="their data is on several nodes") as refused:
        shop.up("", web=f"{WEB}, scale: 2")
    assert "meshswarm volume move shop_files --merge" in refused.value.hint
    target, (source,) = parts_to_merge(shop.view, "shop_files", None)
    merge_one(shop, target, source)
    assert [x.node_id for x in running(shop.up("", web=f"{WEB}, scale: 2"))] == [target.id] * 2


def test_the_parts_of_a_removed_stack_can_be_merged_unless_they_are_a_database():
    shop, database = split(), split(DB)
    for world in (shop, database):
        world.do(RemoveStack(name="shop"))
        world.wait(10_000)
    with pytest.raises(Conflict, match="their data is on several nodes") as refused:
        shop.up("", web=f"{WEB}, scale: 2")
    assert "meshswarm volume move shop_files --merge" in refused.value.hint
    target, (source, _) = parts_to_merge(shop.view, "shop_files", None)
    plan = plan_move(shop.view, "shop_files", source, target)
    assert merged_by(shop.view, plan, target) == ("shop_files",)
    with pytest.raises(Conflict, match="would destroy"):
        merged_by(database.view, plan_move(database.view, "shop_rows", source, target), target)


def test_a_part_on_a_lost_node_is_not_given_up_silently():
    shop = split()
    shop.kill(shop.view.find_node("c"))
    shop.wait(60_000)
    with pytest.raises(Conflict, match="a part of shop_files is on c"):
        parts_to_merge(shop.view, "shop_files", None)


def test_the_files_of_a_known_database_are_not_merged():
    shop = split(DB)
    target, (source, _) = parts_to_merge(shop.view, "shop_rows", None)
    with pytest.raises(Conflict, match="would destroy"):
        merged_by(shop.view, plan_move(shop.view, "shop_rows", source, target), target)
    assert problems(shop)[0].command == "meshswarm help volumes"
