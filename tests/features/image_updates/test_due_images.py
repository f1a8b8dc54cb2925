"""Tags are resolved once a day, and a new digest is released once, within its window."""

from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.registries import updates
from meshswarm.actions.registries.pins import Unresolved
from meshswarm.cli.cluster.summary import summary
from meshswarm.compose.convert.image_updates import with_rehearsed_updates
from meshswarm.errors import Conflict
from meshswarm.features.alerts.decide.firing import troubles
from meshswarm.features.image_updates.decide import DAY_MS, due_checks, due_releases
from meshswarm.model.alert import AlertKind
from meshswarm.model.registry import AnswerKind, RegistryAnswer, RegistryLogin
from meshswarm.model.service import RuntimeKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.vitals import TIMEZONE, UPDATE, WINDOW, Observation
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.stopped import stopped
from meshswarm.store.lookups.vitals import about_image
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.credentials import PutRegistryLogin
from meshswarm.store.topics.vitals import Observe
from tests.support.builders import node, service_spec
from tests.support.doctor_checks import check_services
from tests.support.fake_cluster import then
from tests.support.model_world import ModelWorld

OLD, NEW, HOUR_MS = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}", 3_600_000
AUTO = {UPDATE: "auto", WINDOW: "* 12 * * *", TIMEZONE: "Asia/Tokyo"}
MIDNIGHT_MS = 30_000 * DAY_MS
DENIED = RegistryAnswer(AnswerKind.DENIED, "no")


def state(labels, **seen):
    world, spec = (
        ModelWorld(node("n1")),
        service_spec("shop_web", runtime=RuntimeKind.DOCKER, image="web:1"),
    )
    spec = evolve(spec, stack="shop", labels=labels, task=spec.task.pinned(OLD))
    world.propose(PutStack(spec=StackSpec(name="shop", services=(spec,))))
    world.settle()
    seen = {"checked_digest": OLD, "newest_digest": NEW, **seen}
    row = Observation(service_id=world.view.service_ids["shop_web"], **seen)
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
        image="web:1", answer=RegistryAnswer(AnswerKind.NO_ANSWER, "late"), fallback=OLD
    )
    answers = [({"shop_web": OLD}, [silent]), ({"shop_web": NEW}, [])]
    monkeypatch.setattr(updates, "resolve_digests", AsyncMock(side_effect=answers))
    monkeypatch.setattr(updates, "AGAIN_S", 0)
    client = AsyncMock(**{"read.return_value": state({})})
    await updates.update_images(client, MIDNIGHT_MS, ignore)
    (row,) = (call.args[0].row for call in client.propose.call_args_list)
    assert (NEW, "") == (row.newest_digest, row.image_problem)


async def after_a_refused_check(monkeypatch, labels, answer=DENIED, **seen):
    refused = Unresolved(image="web:1", answer=answer, fallback=OLD)
    monkeypatch.setattr(updates, "resolve_digests", AsyncMock(return_value=({}, [refused])))
    view = state(labels, **seen)
    client = AsyncMock(**{"read.return_value": view})
    await updates.update_images(client, MIDNIGHT_MS, ignore)
    (row,) = (call.args[0].row for call in client.propose.call_args_list)
    return evolve(view, observations=Map({row.service_id: row}))


def messages(view):
    return [
        alert.message for alert in troubles(view, MIDNIGHT_MS) if alert.kind is AlertKind.NEW_IMAGE
    ]


async def test_a_failed_check_is_an_alert_where_updates_depend_on_it(monkeypatch):
    never_checked = {"checked_digest": "", "newest_digest": ""}
    (message,) = messages(await after_a_refused_check(monkeypatch, AUTO, **never_checked))
    assert message.startswith("shop_web gets no updates: ")
    only_told = await after_a_refused_check(monkeypatch, {}, **never_checked)
    assert [] == messages(only_told)
    line = "note: it is unknown whether shop_web has a new image"
    assert line in summary(only_told, [], 0)


async def test_a_failed_check_is_repeated_each_hour_and_after_a_new_login(monkeypatch):
    view = await after_a_refused_check(monkeypatch, AUTO, newest_digest="")
    (finding,) = check_services(view, ())

    assert finding.what.endswith("to renew the login: `meshswarm registry login docker.io`")
    assert not due_checks(view, MIDNIGHT_MS + HOUR_MS - 1)
    assert due_checks(view, MIDNIGHT_MS + HOUR_MS)
    assert not due_checks(after_a_login(view, "other.example"), MIDNIGHT_MS + 2)
    assert due_checks(after_a_login(view), MIDNIGHT_MS + 2)
    assert messages(after_a_login(view))


def after_a_login(view, host="docker.io"):
    login = RegistryLogin(host=host, username="u", sealed=b"", digest=b"", key_id="k")
    view = evolve(view, secrets_keys=Map({"k": None}), clock_ms=MIDNIGHT_MS + 1)
    return then(view, PutRegistryLogin(login=login))


async def test_a_service_that_starts_after_a_new_login_brings_no_old_alert_back(monkeypatch):
    view = await after_a_refused_check(monkeypatch, AUTO, newest_digest="")
    web = view.find_service("shop_web")
    halted = evolve(view, services=Map({web.id: evolve(web, spec=stopped(web.spec))}))
    started = evolve(after_a_login(halted), services=view.services)

    assert ([], [web]) == (messages(started), due_checks(started, MIDNIGHT_MS + 2))


async def test_a_registry_whose_limit_is_used_up_is_not_asked_again_that_day(monkeypatch):
    limited = RegistryAnswer(AnswerKind.NO_ANSWER, "too many requests")
    view = await after_a_refused_check(monkeypatch, AUTO, limited)
    assert 6 == next(hour for hour in range(24) if due_checks(view, MIDNIGHT_MS + hour * HOUR_MS))


def test_status_counts_a_failed_check_as_a_problem_only_where_updates_depend_on_it():
    failed = {"newest_digest": "", "image_problem": "the login was refused"}
    verdict, problem, *rest = summary(state(AUTO, **failed), [], MIDNIGHT_MS)

    assert "something is wrong: 1 problem" == verdict
    assert problem.startswith("  - shop_web gets no updates: the login was refused")
    assert not any("image" in line for line in rest)
    for view in (state({}, **failed), state(AUTO)):
        assert "all is well" == summary(view, [], MIDNIGHT_MS)[0]


def test_a_failure_is_not_reported_while_the_service_is_stopped_and_so_not_checked():
    view = state(AUTO, newest_digest="", image_problem="the login was refused")
    web = view.find_service("shop_web")
    view = evolve(view, services=Map({web.id: evolve(web, spec=stopped(web.spec))}))

    assert ([], []) == (due_checks(view, MIDNIGHT_MS), messages(view))


async def test_a_failed_check_keeps_only_news_about_the_running_image(monkeypatch):
    assert "has a new image" in messages(await after_a_refused_check(monkeypatch, {}))[0]
    of_another = {"checked_digest": f"sha256:{'3' * 64}"}
    assert [] == messages(await after_a_refused_check(monkeypatch, {}, **of_another))


def test_a_failure_is_forgotten_after_a_release_by_hand_or_with_updates_off():
    failed = {"image_problem": "its release could not begin"}
    for view in (state(AUTO, checked_digest=NEW, **failed), state({UPDATE: "off"}, **failed)):
        assert ("", []) == (about_image(view, view.find_service("shop_web")), messages(view))


@pytest.mark.parametrize("wanted", [True, False, None])
async def test_a_new_image_that_fails_its_rehearsal_is_held_back(monkeypatch, wanted):
    web = evolve(service_spec("web"), labels=AUTO)
    labels = AUTO if wanted is None else with_rehearsed_updates(web, rehearses=wanted).labels
    noon_ms = MIDNIGHT_MS + 3 * HOUR_MS
    client = AsyncMock(**{"read.return_value": state(labels, checked_at_ms=noon_ms)})
    for name in ("prefetch_images", "check_databases", "examine_databases"):
        monkeypatch.setattr(updates, name, AsyncMock(return_value={}))
    monkeypatch.setattr(updates, "rehearse", trial := AsyncMock(side_effect=Conflict("it failed")))
    await updates.update_images(client, noon_ms, ignore)
    put, noted = (call.args[0] for call in client.propose.call_args_list)
    assert NEW == trial.call_args.args[1].services[0].task.image_digest
    assert wanted is trial.call_args.kwargs["wanted"]
    assert OLD == put.spec.services[0].task.image_digest
    assert noted.row.image_problem.endswith("it failed")
