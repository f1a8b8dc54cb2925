"""`service autoscale`, and autoscaled services in `scale`, `events`, `plan` and `simulate`."""

import json

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.cli.simulate.commands import assumptions, load_changes
from meshswarm.features.autoscale.decide.needs import History, supply_of
from meshswarm.features.autoscale.decide.rule import Status, decide
from meshswarm.forecast.load_forecast import Load
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Reading, Target
from meshswarm.model.placement import Placement
from meshswarm.model.task import TaskState
from meshswarm.reports.event_history import changes, past
from meshswarm.store.commands import PutService, PutStack
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.topics.pools import StepReplicas
from tests.support.builders import service_spec
from tests.support.fake_cluster import FakeClient, cluster_of, managers, stack, then, with_task

SETTING = Autoscale(min=2, max=12, targets=(Target(metric=Metric.CPU, value=70),))

COMPOSE = """\
name: shop
services:
  web:
    image: nginx
    x-meshswarm:
      autoscale:
        max: 9
        target: {cpu: 60%, latency_p95: 200ms}
        schedule: [{cron: 0 8 * * *, for: 90m, min: 4}]
"""


@pytest.fixture
def client() -> FakeClient:
    """Three nodes, each of which takes two tasks of shop_web. Two tasks run."""
    shop = stack("shop", web=2)
    task = evolve(shop.services[0].task, placement=Placement(max_replicas_per_node=2))
    web = evolve(shop.services[0], autoscale=SETTING, task=task)
    view = then(cluster_of("n1", "n2", "n3"), PutStack(spec=evolve(shop, services=(web,))))
    for slot in (2, 3):
        view = with_task(view, "shop_web", slot, f"n{slot}", TaskState.RUNNING, started_at_ms=1)
    client = FakeClient(view)
    client.answers = [*managers("n1", "n2", "n3", leader="n3")]
    look(client, 63)
    return client


def web(client):
    return client.view.find_service("shop_web")


def look(client, cpu: float) -> None:
    """Do what the leader does with this measure."""
    view, service = client.view, web(client)
    measures = Measures(readings={Metric.CPU: Reading(value=cpu, tasks=2)})
    row, supply = scaling_of(view, service), supply_of(view, service)
    verdict, _ = decide(SETTING, row, supply, measures, History(), view.clock_ms)
    client.autoscaled = [Status(service_id=service.id, verdict=verdict)]
    if step := verdict.step:
        taken = StepReplicas(service_id=service.id, service_version=service.version, step=step)
        client.view = then(view, taken)


def run(client, capsys, line: str, code: int = 0):
    assert main(line.split(), client.connect) == code
    return capsys.readouterr()


def test_it_shows_measure_target_wanted_and_why_the_service_waits(client, capsys):
    look(client, 350)
    look(client, 350)
    lines = run(client, capsys, "service autoscale shop_web").out.splitlines()
    assert lines[:5] == [
        "shop_web: replicas 8, serving 2, wanted 10 (min 2, max 12)",
        "waits: 2 of 8 replicas serve; the others are starting",
        "",
        "METRIC  MEASURED  TARGET  NEEDS",
        "cpu     350%      70%     10",
    ]
    assert lines[6].endswith(" ago: 2 -> 8, cpu 350%, target 70%")
    shown = json.loads(run(client, capsys, "service autoscale shop_web -o json").out)
    assert (shown["wanted"], shown["targets"][0]["measured"], len(shown["steps"])) == (10, 350, 1)


def test_options_change_only_what_they_name_and_off_keeps_the_replicas(client, capsys):
    run(client, capsys, "service autoscale shop_web --min 3 --cpu none --latency-p95 0.2s")
    latency = Target(metric=Metric.LATENCY, value=200)
    assert web(client).spec.autoscale == evolve(SETTING, min=3, targets=(latency,))
    run(client, capsys, "service autoscale shop_web --off")
    assert (web(client).spec.autoscale, web(client).spec.replicas) == (None, 3)
    assert "is not autoscaled" in run(client, capsys, "service autoscale shop_web", 5).err
    assert "add --max N" in run(client, capsys, "service autoscale shop_web --cpu 5%", 3).err


@pytest.mark.parametrize(("low", "is_warned"), [(1, True), (0, False)])
def test_an_idle_time_without_a_minimum_of_zero_gets_a_warning(client, capsys, low, is_warned):
    said = run(client, capsys, f"service autoscale shop_web --min {low} --idle-after 1m").err
    assert ("--idle-after has no effect until you set --min 0" in said) == is_warned


@pytest.mark.parametrize(
    "options",
    ["--min 13", "--min -1", "--max 0", "--cpu 70", "--cpu nan%", "--cpu none", "--off --max 3"],
)
def test_wrong_options_change_nothing(client, options):
    assert main(f"service autoscale shop_web {options}".split(), client.connect) in (2, 3)
    assert client.proposed == []


@pytest.mark.parametrize("option", ["--min -1", "--max 0", "--max 99999999"])
def test_a_number_of_replicas_out_of_range_names_its_option(client, capsys, option):
    said = run(client, capsys, f"service autoscale shop_web {option}", 3).err
    assert f"{option.split()[0]} must be from " in said


@pytest.mark.parametrize(
    ("replicas", "then_said"),
    [(0, "returns to its minimum of 2"), (5, "lower it after 5 min"), (13, "its maximum of 12")],
)
def test_scaling_by_hand_says_what_will_happen(client, capsys, replicas, then_said):
    assert then_said in run(client, capsys, f"service scale shop_web={replicas} -d").err


def test_events_tell_each_step_once_with_its_numbers(client):
    before = client.view
    look(client, 140)
    look(client, 210)
    said = [
        "autoscaled: from 2 to 4: cpu 140%, target 70%",
        "autoscaled: from 4 to 6: cpu 210%, target 70%",
    ]
    assert [event.words for event in changes(before, client.view)] == said
    assert [event.words for event in past(client.view) if "scaled" in event.event] == said


def test_a_plan_shows_the_changes_of_the_setting_and_keeps_the_replicas(client, capsys, tmp_path):
    look(client, 140)
    (tmp_path / "compose.yml").write_text(COMPOSE)
    lines = run(client, capsys, f"plan {tmp_path}/compose.yml").out.splitlines()
    assert [line.strip() for line in lines if "autoscale" in line or " replicas" in line] == [
        "autoscale.min 2 -> 1",
        "autoscale.max 12 -> 9",
        "autoscale.target.cpu 70% -> 60%",
        "autoscale.target.latency_p95 none -> 200ms",
        "autoscale.schedule.1 none -> min 4 from `0 8 * * *` UTC for 90m",
    ]


def steps_for(client, capsys, load: str) -> list[str]:
    found = json.loads(run(client, capsys, f"simulate --load {load} -o json").out)
    return [event["message"] for event in found["timeline"] if event["kind"] == "autoscale"]


def test_a_simulated_load_says_when_replicas_find_no_node(client, capsys):
    assert steps_for(client, capsys, "x4") == [
        "scales from 2 to 8: cpu 252%, target 70%",
        "2 of 8 replicas find no node; the load needs 8",
    ]
    assert client.proposed == []


def test_a_simulation_tells_each_change_of_replicas_once(client, capsys):
    out = run(client, capsys, "simulate --load x4 --scale shop_web=3").out
    assert (out.count("from 2 to 3"), out.count("from 3 to 8")) == (1, 1)


def test_a_file_of_loads_leads_up_and_down(client, capsys, tmp_path):
    (tmp_path / "load").write_text("# lunch\n1m cpu=280% shop_web\n2m x0.5\n")
    assert steps_for(client, capsys, f"{tmp_path}/load") == [
        "scales from 2 to 4: cpu 140%, target 70%",
        "scales from 4 to 2: cpu 15.8%, target 70%",
    ]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("1m 10", "`10` is not a valid load"),
        ("1m xinf", "`xinf` is not a valid load"),
        ("soon x2", "load:1"),
        ("1m x2 shop_db", "no autoscaled service named shop_db"),
        ("1m connections=5", "no service has a target for connections"),
        ("", "describes no load"),
    ],
)
def test_a_wrong_file_of_loads_is_refused(client, capsys, tmp_path, line, said):
    (tmp_path / "load").write_text(line)
    assert said in run(client, capsys, f"simulate --load {tmp_path}/load", 3).err


@pytest.mark.parametrize(("line", "is_warned"), [("0s x2 shop_web", False), ("0s x2", True)])
def test_only_services_that_the_load_acts_on_get_warnings(client, tmp_path, line, is_warned):
    other = PutService(spec=evolve(service_spec("api"), autoscale=SETTING))
    view = then(client.view, other)
    (tmp_path / "load").write_text(line)
    said = " ".join(assumptions(Load(changes=load_changes(f"{tmp_path}/load")), view))
    assert ("of shop_web" in said, "of api" in said) == (True, is_warned)
