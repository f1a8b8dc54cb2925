"""From a forecast to the sentence and the bars of the page "What if"."""

import json

from meshswarm.api.dashboard import what_if
from meshswarm.children.dashboard import outcome, staying_on
from meshswarm.forecast.forecast import Managers, Question, forecast, forecast_with_view
from meshswarm.forecast.serving_chart import slot_rows
from meshswarm.formats.wording import span
from meshswarm.model.node import Availability
from meshswarm.store.commands import RemoveService, ScaleService, UpdateNode
from tests.support.builders import NOW_MS, node, service, task, view

N1, N2 = node("n1"), node("n2")
ONE, TWO = service("one"), service("two", replicas=2)
TASKS = (task(ONE, 1, N1), task(TWO, 1, N1), task(TWO, 2, N2))


def foreseen(*nodes, **asked):
    found = forecast(view(nodes or (N1, N2), (ONE, TWO), TASKS), Question(**asked), NOW_MS)
    return found, json.loads(json.dumps(outcome(found, slot_rows(found))))


def drawn(reported):
    rows = what_if.chart_of(reported).rows
    return {row.slot: (row.moves, *(kind for kind, _, _ in row.bars)) for row in rows}


def test_a_bar_is_solid_for_as_long_as_the_service_is_out():
    found, reported = foreseen(killed=(N1.id,))
    assert {
        "one.1": ("to n2", "nobody", "serves"),
        "two.1": ("to n2", "others", "serves"),
    } == drawn(reported)
    outage_ms = found.services[0].longest_outage_ms
    assert [[0, "nobody"], [outage_ms, "serves"]] == reported["rows"][0]["spans"]
    assert f"one is away for {span(outage_ms)}." == what_if.harm_of(reported)


def test_tasks_without_a_place_stay_down_with_their_reason():
    _, reported = foreseen(N1, node("n2", availability=Availability.PAUSE), killed=(N1.id,))
    assert {"one.1": ("nowhere", "nobody"), "two.1": ("nowhere", "others")} == drawn(reported)
    assert "one stays down, and two stays short." == what_if.harm_of(reported)
    assert ("down", "1 stays down") == what_if.verdict(reported)
    assert "paused" in dict(what_if.chart_of(reported).notes)["one.1"]


def test_a_lost_majority_is_the_verdict():
    voters = Managers(voters=frozenset({N1.id, N2.id}))
    assert ("down", "no majority") == what_if.verdict(foreseen(killed=(N2.id,), managers=voters)[1])


def test_a_drained_task_serves_until_it_is_stopped():
    _, reported = foreseen(commands=(UpdateNode(node_id=N2.id, availability=Availability.DRAIN),))
    assert {"two.2": ("to n1", "serves", "others", "serves")} == drawn(reported)
    assert ("ok", "no outage") == what_if.verdict(reported)


def test_new_and_removed_slots_are_no_outage():
    commands = (RemoveService(service_id=ONE.id), ScaleService(service_id=TWO.id, replicas=3))
    _, reported = foreseen(commands=commands)
    assert {"one.1": ("ends", "serves"), "two.3": ("to n2", "serves")} == {
        slot: (moves.replace("n1", "n2"), *kinds)
        for slot, (moves, *kinds) in drawn(reported).items()
    }
    assert "" == what_if.harm_of(reported)


def test_a_drain_does_not_end_while_a_service_has_no_other_place():
    drain = Question(commands=(UpdateNode(node_id=N1.id, availability=Availability.DRAIN),))
    for other, staying in ((N2, []), (node("n2", availability=Availability.PAUSE), ["one", "two"])):
        found, end = forecast_with_view(view((N1, other), (ONE, TWO), TASKS), drain, NOW_MS)
        assert staying == staying_on(end, "n1")
    reported = outcome(found, slot_rows(found)) | {"node": "n1", "staying": staying}
    assert "The drain does not end: one and two stay on n1." == what_if.sentence(reported)[0]
    assert ("warn", "does not end") == what_if.verdict(reported)
