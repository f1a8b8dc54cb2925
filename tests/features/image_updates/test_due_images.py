"""Tags are resolved once a day, and a new digest is released once, within its window."""

from unittest.mock import AsyncMock

from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.registries import updates
from meshswarm.actions.registries.pins import Unresolved
from meshswarm.features.image_updates.decide import DAY_MS, due_checks, due_releases
from meshswarm.model.registry import RegistryAnswer, Verdict
from meshswarm.model.service import RuntimeKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.vitals import TIMEZONE, UPDATE, WINDOW, Observation
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.vitals import about_image
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.vitals import Observe
from tests.support.builders import node, service_spec
from tests.support.model_world import ModelWorld

OLD, NEW, HOUR_MS = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}", 3_600_000
AUTO = {UPDATE: "auto", WINDOW: "* 12 * * *", TIMEZONE: "Asia/Tokyo"}
MIDNIGHT_MS = 30_000 * DAY_MS


def state(labels, **seen):
    world, spec = (
        ModelWorld(node("n1")),
        service_spec("shop_web", runtime=RuntimeKind.DOCKER, image="web:1"),
    )
    spec = evolve(spec, stack="shop", labels=labels, task=spec.task.pinned(OLD))
    world.propose(PutStack(spec=StackSpec(name="shop", services=(spec,))))
    world.settle()
    row = Observation(
        service_id=world.view.service_ids["shop_web"], checked_digest=OLD, newest_digest=NEW, **seen
    )
    assert world.propose(Observe(row=row)).error is None
    return world.view


def release_hours(view):
    return [hour for hour in range(24) if due_releases(view, "shop", MIDNIGHT_MS + hour * HOUR_MS)]


def test_a_tag_is_resolved_once_a_day():
    view = state({}, checked_at_ms=MIDNIGHT_MS + 7 * HOUR_MS)
    assert 30 == next(
        hour for hour in range(7, 50) if due_checks(view, MIDNIGHT_MS + hour * HOUR_MS)
    )
    assert [] == due_checks(state({UPDATE: "off"}), MIDNIGHT_MS)


def test_only_an_untried_digest_is_released_and_only_in_the_window():
    assert [3] == release_hours(state(AUTO))
    assert [] == release_hours(state({}))
    assert [] == release_hours(state(AUTO, tried_digests=(NEW,)))
    assert [] == release_hours(state(AUTO, image_problem="no snapshot"))


def test_a_stack_under_git_is_only_told():
    view = evolve(state(AUTO), git_stacks=Map({"shop": object()}))
    assert [] == release_hours(view)
    assert f"({NEW}); commit its digest" in about_image(view, view.find_service("shop_web"))


async def test_one_missing_answer_does_not_cost_the_days_check(monkeypatch):
    silent = Unresolved(
        image="web:1", answer=RegistryAnswer(Verdict.NO_ANSWER, "late"), fallback=OLD
    )
    answers = [({"shop_web": OLD}, [silent]), ({"shop_web": NEW}, [])]
    monkeypatch.setattr(updates, "resolve_digests", AsyncMock(side_effect=answers))
    monkeypatch.setattr(updates, "AGAIN_S", 0)
    client = AsyncMock(**{"read.return_value": state({})})
    await updates.update_images(client, MIDNIGHT_MS, ignore)
    (row,) = (call.args[0].row for call in client.propose.call_args_list)
    assert (NEW, "") == (row.newest_digest, row.image_problem)
