"""Alerts, `doctor`, `why` and the dashboard name the same outage, with the same ways out."""

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.interface import DataGone
from meshswarm.api.dashboard.models.overview import Filter, overview
from meshswarm.api.dashboard.models.service_page import service_page
from meshswarm.api.dashboard.models.survey import Quorum, Scene, surveyed
from meshswarm.api.metrics.table import SECTIONS, Facts
from meshswarm.cli.alerts import status_rows
from meshswarm.cli.services.why import in_lines
from meshswarm.errors import Invalid
from meshswarm.features.alerts.decide.firing import alert_changes, firing
from meshswarm.model.backup import PLAN, Backup, BackupPlan, Part, PartKind, Restore, RestorePhase
from meshswarm.model.job import RunPhase
from meshswarm.model.task import TaskState
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.reports.explain.ways_out import outages, ways_out
from meshswarm.reports.why import why
from meshswarm.store.lookups.volume_transfers import source_of
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.jobs import RunJob
from meshswarm.store.topics.volumes import ForgetVolumes
from tests.support.builders import node
from tests.support.doctor_checks import check_backups, check_outages
from tests.support.guide import sections
from tests.support.one_host import Hosts, on
from tests.support.shown_output import missing

DB = "volumes: ['data:/data']"
VOLUME = "volumes: {data: {}}"
APART = "x-meshswarm: {placement: {together: false}}"
DOWN = "shop_db is down until you act: shop_data is on a, which is down"
FOUR_MS, DAY_MS = 1_896_062_400_000, 86_400_000
RESTORE = "restore the backup of 2030-01-31 04:00 UTC (later writes are lost)"
PART = Part(kind=PartKind.DATA, name="shop_data", node="a", slots=("shop_db.1",), snapshot="s")


def shop(top=VOLUME, db=DB, **others):
    """A cluster in which the first replica of the database is on the node `a`."""
    hosts = Hosts()
    hosts.deploy(top, db=f"{DB}, {on('a')}")
    hosts.deploy(top, db=db, **others)
    return hosts


def lost(hosts):
    hosts.lose("a", 60_000)
    return hosts.view


def backed_up(view, part=PART, **plan):
    row = BackupPlan(repository="/r", repository_id="r", series="s", sealed=b"", key_id="k", **plan)
    made = Backup(id="b", started_at_ms=FOUR_MS, ended_at_ms=FOUR_MS + 1, parts=(part,))
    return evolve(view, backup_plans=Map({PLAN: row}), backups=Map(b=made))


def with_restore(view, **fields):
    row = Restore(id="r", title="shop_db", backup="b", node_id="idb", parts=(PART,), **fields)
    return evolve(view, restores=Map(r=row))


def scene(view):
    return Scene(surveyed(view, FOUR_MS), Quorum(me="b", leader="b", voters=("b",)))


def ways(view):
    return ways_out(view, next(outages(view)))


def warnings(view, now_ms=FOUR_MS):
    return [finding.what for finding in check_backups(view, now_ms) if finding.level.value != "ok"]


def to_node(name):
    backup = f"{{schedule: '0 3 1 1 *', to: {name}}}"
    return f"volumes: {{data: {{x-meshswarm: {{backup: {backup}}}}}}}"


def test_the_guide_shows_these_remedies():
    view = backed_up(lost(shop(web="")))
    (shown,) = sections("outage")["A service is down until you act"]
    said = why(view, view.find_service("shop_db"), FOUR_MS).summary
    assert [] == missing(shown.text, "\n".join(said))


def test_every_front_end_tells_the_outage_and_none_advises_the_empty_start():
    view = backed_up(lost(shop(web="")))
    assert why(view, view.find_service("shop_db"), FOUR_MS).summary[1:7] == (
        DOWN,
        "  1. wait for a, or start it (nothing is lost)",
        f"  2. {RESTORE}",
        "     meshswarm backup restore shop_db",
        "  3. start empty (this gives up shop_data)",
        "     meshswarm volume forget shop_data --node a",
    )
    alert, of_node = firing(view, FOUR_MS)
    assert ("service_down/shop_db", "", "node_lost/a") == (alert.key, alert.cause, of_node.key)
    assert alert.message.startswith(DOWN)
    assert alert.message.endswith(f"{RESTORE}: meshswarm backup restore shop_db")
    (finding,) = check_outages(view, outages(view))
    assert finding.what.startswith(DOWN)
    assert ("error", "meshswarm backup restore shop_db") == (finding.level.value, finding.hint)
    first, page = overview(scene(view), Filter()), service_page(scene(view), "shop_db")
    assert "shop_db is down until you act." == str(page.says[0])
    assert str(first.says[1]).startswith("shop_db is down until you act")
    assert "meshswarm backup restore shop_db" in str(first.says[3]) == str(page.says[2])
    assert first.rows[0].button is None
    assert not any(button.is_advised for button in page.buttons)
    restore, empty = page.buttons[:2]
    assert "Restore the backup of 2030-01-31 04:00 UTC? Later writes are lost." == restore.asks
    assert "meshswarm backup restore shop_db --yes" == restore.command
    assert "Start without its data" == empty.label


@pytest.mark.parametrize(
    ("db", "said"),
    [
        ("", []),
        (f"{DB}, deploy: {{replicas: 0}}", []),
        ("deploy: {mode: global}", []),
        (f"{DB}, deploy: {{replicas: 3}}", [DOWN]),
        (f"{DB}, scale: 3, {APART}", [DOWN.replace("down until", "1 replica short until")]),
        (on("a"), ["shop_db is down until you act: a is down, and no other node fits the service"]),
    ],
)
def test_only_what_the_cluster_cannot_mend_is_an_outage(db, said):
    hosts = shop(db=db)
    assert [] == list(outages(hosts.view))
    assert said == [str(outage) for outage in outages(lost(hosts))]


def test_the_alert_lasts_until_the_service_runs_again():
    hosts = shop()
    alert = firing(lost(hosts), hosts.now_ms)[0]
    hosts.propose(ForgetVolumes(names=("shop_data",), node_id=hosts.row("a").id))
    hosts.control()
    stored = Map({alert.key: alert})
    assert [] == list(outages(hosts.view))
    assert alert in firing(evolve(hosts.view, alerts=stored), hosts.now_ms)
    lost(hosts)  # another minute, in which the new task starts
    assert alert not in firing(evolve(hosts.view, alerts=stored), hosts.now_ms)


def test_data_that_is_gone_from_its_node_is_an_outage():
    view, gone = shop().view, DataGone("shop_data", "a", "Restore it")
    (task,) = (task for task in view.tasks.values() if task.is_live)
    said = evolve(task.status, state=TaskState.PREPARING, reason=gone.reason, message=gone.message)
    view = evolve(view, tasks=Map({**view.tasks, task.id: evolve(task, status=said)}))
    assert ["shop_data is gone from a"] == [outage.cause for outage in outages(view)]
    assert "meshswarm why shop_db" == next(check_outages(view, outages(view))).hint
    assert ["wait", "backup", "empty"] == [way.kind for way in ways(backed_up(view))]
    assert "is replaced too" in ways(backed_up(view))[1].harm


def test_a_backup_is_offered_only_for_what_it_holds():
    view = lost(shop())
    assert "no backup is known" in ways(backed_up(view, evolve(PART, snapshot="")))[1].harm
    assert "nearly nothing" in ways(backed_up(view, evolve(PART, has_shrunk=True)))[1].harm


def test_nothing_is_advised_during_a_restore():
    view = with_restore(backed_up(lost(shop())), replaces=node("a").id)
    assert ("down until the restore ends", []) == (next(outages(view)).state, ways(view))


@pytest.mark.parametrize("keeper", ["a", "c"])
def test_a_backup_on_a_node_is_offered_if_that_node_is_up(keeper):
    hosts = shop(to_node(keeper))
    hosts.propose(RunJob(job_id=hosts.view.job_ids["shop_data-backup"]))
    (run,) = lost(hosts).runs.values()
    run = evolve(run, phase=RunPhase.COMPLETE, message=f"NAME is kept on {keeper}")
    found = ways(evolve(hosts.view, runs=Map({run.service_id: run})))[1:-1]
    expected = (
        ["meshswarm backup restore shop_data NAME --volume-only --node c"] if keeper == "c" else []
    )
    assert expected == [path.command for path in found]


@pytest.mark.parametrize(
    ("top", "words"),
    [
        (VOLUME, "shop_data has no backup"),
        (to_node("nosuch"), "go to nosuch, which is not a node of the cluster"),
        (to_node("a"), "go to a, which has the data too"),
    ],
)
def test_doctor_names_data_that_is_lost_with_its_node(top, words):
    (said,) = warnings(shop(top).view)
    assert words in said


def test_doctor_accepts_a_backup_on_another_node_or_in_the_repository():
    assert [] == warnings(shop(to_node("c")).view) == warnings(backed_up(shop().view))


def test_troubles_of_backups_are_alerts_and_findings():
    view = shop().view
    drilled = with_restore(backed_up(view), is_drill=True, phase=RestorePhase.OVER, failure="ill")
    for key, state, now_ms in (
        ("backup_failed/backup", backed_up(view, evolve(PART, failure="full"), schedule=""), 0),
        ("backup_shrunk/shop_data", backed_up(view, evolve(PART, has_shrunk=True)), FOUR_MS),
        ("backup_old/backup", backed_up(view), FOUR_MS + 3 * DAY_MS),
        ("drill_failed/shop_db", drilled, FOUR_MS),
    ):
        (alert,) = firing(state, now_ms)
        assert (key, [alert.message]) == (alert.key, warnings(state, now_ms))
    again = evolve(with_restore(drilled, is_drill=True), alerts=Map({alert.key: alert}))
    assert [alert] == firing(again, FOUR_MS)


def test_the_metric_counts_only_whole_backups():
    view, (metric,) = shop().view, SECTIONS["Backups"]
    states = (view, backed_up(view, evolve(PART, failure="full")), backed_up(view))
    found = [list(metric.samples(Facts("prod", {}, state, 0))) for state in states]
    assert [[], [((), 0)], [((), FOUR_MS / 1_000)]] == found


def test_a_cluster_on_hold_stores_no_alert_and_says_so():
    view = backed_up(lost(shop()), is_held=True)
    assert [] == alert_changes(view, FOUR_MS)
    assert "meshswarm backup resume" in status_rows(view, FOUR_MS).rows[0]["message"]
    assert "meshswarm backup resume" in next(check_backups(view, FOUR_MS)).hint
    assert "meshswarm backup resume" in overview(scene(view), Filter()).says[-1].details[-1]


def test_the_empty_start_is_named_only_among_the_ways_out():
    view = lost(shop())
    lines = in_lines(why(view, view.find_service("shop_db"), FOUR_MS), FOUR_MS, {})
    assert 1 == "".join(lines).count("volume forget")
    page = service_page(scene(view), "shop_db")
    texts = [text for sentence in page.says for text in (str(sentence), *sentence.details)]
    assert 1 == "".join([*texts, page.rows[0].detail]).count("volume forget")


def test_a_backup_saves_the_volume_of_the_replica_that_is_left():
    hosts, spec = shop(db=f"{DB}, scale: 2, {APART}"), BackupSpec(volume="shop_data")
    with pytest.raises(Invalid, match=r"each of a, . has a volume"):
        source_of(hosts.view, spec, "--node")
    hosts.deploy(VOLUME, db=f"{DB}, deploy: {{replicas: 1}}")
    assert hosts.row("a").id == source_of(hosts.view, spec, "--node").node_id
