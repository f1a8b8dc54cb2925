"""Which releases are rehearsed unasked, and which results of a rehearsal stop them."""

import asyncio

import pytest
from attrs import evolve

from meshswarm.actions.backups import rehearsing
from meshswarm.actions.backups.rehearsal_run import Failure, RehearsalRun, _examine
from meshswarm.actions.events import ignore
from meshswarm.actions.stacks import deploy, dry_run
from meshswarm.answers import NodeStats, TaskStats
from meshswarm.errors import Conflict, Denied
from meshswarm.features.backup.decide.route_requests import RouteRequest
from meshswarm.model.backup import Opening, Rehearsal, Restore, TrialResult
from meshswarm.model.volume_group import PoolFacts
from tests.cli.volumes.standby_cluster import DB, PLAIN

GB = 1 << 30
IDLE = NodeStats(at_ns=0, cpus=1, busy_ns=0, memory_bytes=4 * GB, memory_used_bytes=GB)
HOME, API = (RouteRequest(service="t_web", address=x, port=80, text=b"") for x in ("a/", "a/api"))


def ran(*failed, routes=(HOME,), services=("t_db", "t_migrate", "t_web")):
    """Return a run in which these services or routes have failed."""
    failures = [
        Failure(service=x, text=f"{x} has failed")
        if isinstance(x, str)
        else Failure(service=x.service, text=f"{x.address} is broken", route=x)
        for x in failed
    ]
    results = [TrialResult(service=name) for name in services]
    return RehearsalRun(results=results, requested=routes, failures=failures)


class Shop:
    """A stack with a migration. `outcomes` has what the next runs on a copy return or raise."""

    def __init__(self, cluster, monkeypatch):
        self.cluster, self.outcomes, self.runs = cluster, [], []
        monkeypatch.setattr(rehearsing, "run_on_copy", self._run)
        cluster.measured["idn1"] = IDLE

    async def _run(self, _client, _stack, release, _files, _tell, *, title="", group=None):
        self.runs.append(({spec.name: spec.task.image for spec in release.specs}, group))
        if isinstance(outcome := self.outcomes.pop(0), asyncio.Event):
            await outcome.wait()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def release(self, number, command="deploy", *, migration=None, db=DB, web="", top=""):
        done = "depends_on: {migrate: {condition: service_completed_successfully}}"
        file = self.cluster.folder / "compose.yml"
        file.write_text(f"""{top}
services:
  db: {{{db}}}
  migrate: {{image: 'app:{migration or number}', command: [finish], restart: 'no'}}
  web: {{image: 'app:{number}', {done}, {web}}}
volumes: {{data: }}""")
        code = self.cluster.run(f"{command} -f {file} -p t --resolve-image never")
        self.said = self.cluster.err
        return code

    @property
    def image(self):
        return self.cluster.view.find_service("t_web").spec.task.image


@pytest.fixture
def shop(cluster, monkeypatch):
    made = Shop(cluster, monkeypatch)
    assert (0, [], False) == (made.release(1), made.runs, "rehears" in made.said)
    return made


def test_a_changed_migration_is_rehearsed_on_a_clone_as_the_plan_says(shop):
    assert 0 == shop.release(2, "plan")
    assert "will be rehearsed on a copy of the data first, since it runs t_migrate" in shop.said
    shop.outcomes = [ran()]
    assert 0 == shop.release(2), shop.said
    ((images, group),) = shop.runs
    assert {"t_db": "db:1", "t_migrate": "app:2", "t_web": "app:2"} == images
    assert (shop.cluster.group.id, "app:2") == (group.id, shop.image)
    assert "the rehearsal has passed; t_migrate took" in shop.said
    assert "1 route answered" in shop.said


def test_other_releases_and_a_rollback_are_not_rehearsed(shop):
    for number, command, more in (
        (1, "deploy", {}),
        (2, "plan", {"migration": 1}),
        (2, "deploy", {"migration": 1}),
        (3, "deploy --no-rehearse", {}),
        (4, "plan", {"top": "x-meshswarm: {rehearse: false}"}),
        (4, "deploy", {"top": "x-meshswarm: {rehearse: false}"}),
    ):
        assert (0, False) == (shop.release(number, command, **more), "rehears" in shop.said)
    assert (0, []) == (shop.cluster.run("stack rollback t --yes"), shop.runs)


@pytest.mark.parametrize("failed", ["t_migrate", HOME], ids=["migration", "route"])
def test_a_failure_that_the_present_version_lacks_stops_the_release(shop, failed):
    shop.outcomes = [ran(failed), ran()]
    shop.cluster.proposed.clear()
    assert (1, []) == (shop.release(2), shop.cluster.proposed)
    assert "the release has failed its rehearsal" in shop.said
    assert ["app:2", "app:1"] == [images["t_migrate"] for images, _ in shop.runs]


def test_a_new_migration_that_fails_stops_the_release(cluster, monkeypatch):
    shop = Shop(cluster, monkeypatch)
    assert 0 == cluster.deploy(db=DB)
    shop.outcomes = [ran("t_migrate")]
    cluster.proposed.clear()
    assert (1, []) == (shop.release(2), cluster.proposed)
    assert "the release has failed its rehearsal: t_migrate has failed" in shop.said


def test_a_new_service_that_fails_first_hides_no_failed_migration(cluster):
    results = tuple(TrialResult(service=x, failure=f"{x} has failed") for x in ("new", "migrate"))
    opening = Opening(rehearsal=Rehearsal(specs=(), migrations=("migrate",), results=results))
    row = Restore(id="r", title="t", backup="", node_id="idn1", opening=opening)
    new = asyncio.run(_examine(cluster, row, ignore))

    with pytest.raises(rehearsing.RehearsalFailed, match="migrate has failed"):
        rehearsing.judge(new, RehearsalRun(), ["migrate"], is_strict=False)
    with pytest.raises(rehearsing.RehearsalUnknown, match="only a new service"):
        rehearsing.judge(new, RehearsalRun(), [], is_strict=False)


@pytest.mark.parametrize(
    ("outcomes", "said", "strict_code"),
    [
        ([ran("t_web"), ran("t_web")], "unknown, since the present version fails there too", 1),
        ([ran(API, routes=(HOME, API)), ran()], "only a new service or route fails there", 1),
        ([ran(HOME), ran(HOME)], "a/ is broken, but the present version fails there too", 0),
        ([Conflict("no node can run the copy", details=["n1 is full"])], "copy: n1 is full", 6),
        ([ran("t_web"), Denied("no right")], "goes on without a rehearsal: no right", 4),
    ],
)
def test_without_a_result_only_a_rehearsal_by_default_goes_on(shop, outcomes, said, strict_code):
    shop.outcomes = [*outcomes, *outcomes]
    assert (0, "app:2") == (shop.release(2), shop.image)
    assert said in shop.said
    assert strict_code == shop.release(3, "deploy --rehearse")


def test_a_route_that_has_always_failed_hides_no_other_one():
    new, old = ran(HOME, API, routes=(HOME, API)), ran(HOME, routes=(HOME, API))
    with pytest.raises(rehearsing.RehearsalFailed, match="a/api is broken"):
        rehearsing.judge(new, old, [], is_strict=False)


def test_a_rehearsal_that_takes_too_long_is_given_up(shop, monkeypatch):
    monkeypatch.setattr(rehearsing, "LONGEST_S", 0.05)
    shop.outcomes = [asyncio.Event()]
    assert (0, "app:2") == (shop.release(2), shop.image)
    assert "goes on without the result of its rehearsal: it took more than" in shop.said


def test_a_rehearsal_ends_when_it_takes_the_memory_of_production(shop, monkeypatch):
    measures = iter((IDLE, IDLE, evolve(IDLE, memory_used_bytes=4 * GB - 1)))

    async def stats(*_, **__):
        return next(measures)

    monkeypatch.setattr(rehearsing, "LOOK_S", 0.01)
    shop.cluster.stats, shop.outcomes = stats, [asyncio.Event()]
    assert (0, 1) == (shop.release(2), len(shop.runs))
    assert "goes on without a rehearsal: n1 has too little free memory" in shop.said


def test_no_rehearsal_begins_on_a_node_that_cannot_spare_it(shop):
    cluster, large = shop.cluster, TaskStats(cpu_ns=0, memory_bytes=3 * GB, pids=1)
    cluster.measured["idn1"] = evolve(IDLE, tasks=dict.fromkeys(cluster.view.tasks, large))
    assert (0, True) == (shop.release(2), "n1 has too little free memory" in shop.said)
    del cluster.measured["idn1"]
    assert (0, True) == (shop.release(3), "without a rehearsal: its node is down" in shop.said)
    cluster.describe("n1", volume_pool=PoolFacts(mirror_obstacle="", low_space="95% is used"))
    assert (0, True) == (shop.release(4), "n1 is low on disk space: 95% is used" in shop.said)
    assert [] == shop.runs


def test_a_stack_that_could_reach_a_folder_of_its_host_is_not_rehearsed(shop):
    assert (0, []) == (shop.release(2, web="volumes: ['/srv/sockets:/s:ro']"), shop.runs)
    assert "is not rehearsed: t_web mounts the host's path /srv/sockets" in shop.said


def test_data_that_cannot_be_cloned_is_not_rehearsed(cluster, monkeypatch):
    shop, top = Shop(cluster, monkeypatch), "x-meshswarm: {standby: false}"
    assert 0 == shop.release(1, db=PLAIN, top=top)
    for command in ("plan", "deploy"):
        assert (0, []) == (shop.release(2, command, db=PLAIN, top=top), shop.runs)
        assert "rehearsed: no mirrored volume group has all of its data" in shop.said


def edit_folder_of(monkeypatch, service):
    for module in (deploy, dry_run):
        monkeypatch.setattr(module, "planned_changes", lambda _: {service: ()})


def test_edits_in_a_folder_of_another_service_do_not_spare_a_migration(shop, monkeypatch):
    edit_folder_of(monkeypatch, "t_web")
    assert (0, False) == (shop.release(2, migration=1), "rehears" in shop.said)
    shop.outcomes = [ran("t_migrate"), ran()]
    assert (1, "app:2") == (shop.release(3), shop.image)
    assert "the release has failed its rehearsal: t_migrate has failed" in shop.said
    shop.outcomes = [ran(HOME)]
    assert (0, "app:4") == (shop.release(4), shop.image)
    assert "unknown, since the copy lacks your edits of folders" in shop.said


def test_a_migration_that_mounts_an_edited_folder_is_not_rehearsed(shop, monkeypatch):
    edit_folder_of(monkeypatch, "t_migrate")
    for command in ("plan", "deploy"):
        assert (0, []) == (shop.release(2, command), shop.runs)
        assert "rehearsed: a copy of the data lacks your edits of folders for t_mi" in shop.said
