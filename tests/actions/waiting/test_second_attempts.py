"""A deploy ends when its fate is known, and the same deploy again is a new attempt."""

from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.answers import TaskLines
from meshswarm.cli.main import main
from meshswarm.model.task import Health, TaskState
from meshswarm.store.commands import PutService, ReportTasks, TaskReport
from meshswarm.store.view import View
from tests.support.fake_cluster import FakeClient, cluster_of, running, then

MIGRATION = """services:
  migrate: {x-meshswarm: {runtime: process}, command: [migrate, VERSION], KIND}
  web:
    x-meshswarm: {runtime: process}
    command: [serve, VERSION]
    depends_on: {migrate: {condition: service_completed_successfully}}
"""
WEB = "services: {web: {x-meshswarm: {runtime: process}, command: [serve, VERSION], KIND}}"
KINDS = [
    "labels: {restart: unsaid}",
    "deploy: {mode: replicated-job}",
    'restart: "no"',
    'restart: "no", deploy: {update_config: {failure_action: continue}}',
    "deploy: {mode: replicated-job, restart_policy: {condition: none}}",
]


class Cluster(FakeClient):
    """Migrations end after 8 s. As many tasks as `failures` says fail, migrations first."""

    def __init__(self, folder: Path, text: str, kind: str = "restart: always") -> None:
        super().__init__(evolve(cluster_of("n1"), clock_ms=1_700_000_000_000))
        self.file, self.text = folder / "compose.yml", text.replace("KIND", kind)
        self.failures, self.health, self.on_change = 0, Health.NONE, self._second

    def deploy(self, version: str) -> int:
        self.file.write_text(self.text.replace("VERSION", version))
        options = ["--name", "shop", "--timeout", "20", "--no-rollback-on-failure"]
        return main(["deploy", str(self.file), *options], self.connect)

    def serving(self) -> list[str]:
        tasks = self.view.tasks_of(self.view.find_service("shop_web").id)
        return [self.view.spec_of(task).task.command[1] for task in tasks if task.is_healthy]

    async def task_logs(self, task_id, *, follow, tail, since_ms):
        yield TaskLines(stream="stderr", lines=("connection lost",), at_ms=1, times=(1,))

    def _second(self, view: View) -> View:
        view = running(view)
        for task in [task for task in view.tasks.values() if task.is_live and task.is_healthy]:
            status = evolve(task.status, health=self.health, started_at_ms=task.status.since_ms)
            is_due = task.service_name == "shop_migrate" and view.clock_ms - status.since_ms > 8_000
            is_new = task.revision == view.services[task.service_id].revision
            if self.failures and (is_due or (is_new and len(view.services) == 1)):
                self.failures -= 1
                status = evolve(status, state=TaskState.FAILED, since_ms=view.clock_ms)
                status = evolve(status, exit_code=3, message="exited with code 3")
            elif is_due:
                status = evolve(status, state=TaskState.COMPLETE, since_ms=view.clock_ms)
            report = TaskReport(task_id=task.id, status=status)
            view = then(view, ReportTasks(node_id=task.node_id, reports=(report,)))
        return view


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_first", [True, False])
def test_a_late_failure_of_a_migration_ends_the_deploy_and_the_next_one_runs_it_again(
    tmp_path, capsys, kind, is_first
) -> None:
    cluster = Cluster(tmp_path, MIGRATION, kind)
    assert is_first or cluster.deploy("a") == 0
    cluster.failures = 2
    for _ in range(2):
        began_ms = cluster.view.clock_ms
        assert cluster.deploy("b") == 1
        assert 8_000 < cluster.view.clock_ms - began_ms < 30_000
        said = capsys.readouterr().err
        assert "exited with code 3" in said
        assert "shop_migrate.1 | connection lost" in said
        assert cluster.serving() == ([] if is_first else ["a"])
    assert (cluster.deploy("b"), cluster.serving()) == (0, ["b"])
    tasks = set(cluster.view.tasks)
    assert (cluster.deploy("b"), set(cluster.view.tasks)) == (0, tasks)


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_another_default_restart_policy_alone_does_not_run_a_migration_again(tmp_path, mode):
    kind = f"deploy: {{mode: {mode}}}"
    cluster = Cluster(tmp_path, MIGRATION, f"{kind}, restart: on-failure")  # as release 0.6 read it
    assert cluster.deploy("a") == 0
    tasks, cluster.text = set(cluster.view.tasks), MIGRATION.replace("KIND", kind)
    assert (cluster.deploy("a"), set(cluster.view.tasks)) == (0, tasks)
    plan = ["plan", "-f", str(cluster.file), "-p", "shop", "--exit-code"]
    assert main(plan, cluster.connect) == 0
    cluster.failures = 1
    assert cluster.deploy("b") == 1
    for _ in range(20):
        cluster.view = cluster.on_change(cluster.view)
    assert cluster.serving() == ["a"], "the failure was repeated, and then succeeded"


@pytest.mark.parametrize("kind", ["restart: always", 'restart: "no"'])
def test_an_old_pause_does_not_fail_the_next_deploy(tmp_path, kind) -> None:
    cluster = Cluster(tmp_path, WEB, kind)
    assert cluster.deploy("a") == 0
    cluster.failures = 1
    assert cluster.deploy("b") == 1
    assert (cluster.deploy("b"), cluster.serving()) == (0, ["b"])


def test_a_deploy_leaves_a_users_pause_alone(tmp_path, capsys) -> None:
    cluster = Cluster(tmp_path, WEB)
    assert cluster.deploy("a") == 0
    cluster.failures = 1
    assert cluster.deploy("b") == 1
    assert main(["service", "pause", "shop_web"], cluster.connect) == 0
    assert cluster.deploy("b") == 0
    assert "is paused by hand" in capsys.readouterr().err


def test_a_deploy_waits_for_monitor_only_if_the_file_names_it_or_nothing_checks(tmp_path) -> None:
    def took_ms(kind: str, health: Health) -> int:
        cluster = Cluster(tmp_path, WEB, kind)
        cluster.health = health
        assert cluster.deploy("a") == 0
        return cluster.view.clock_ms - max(t.status.since_ms for t in cluster.view.tasks.values())

    assert took_ms("restart: always", Health.HEALTHY) < 5_000
    assert took_ms("restart: always", Health.NONE) >= 5_000
    assert took_ms("deploy: {update_config: {monitor: 5s}}", Health.HEALTHY) >= 5_000


def test_a_deploy_over_a_spec_of_release_0_3_replaces_no_task(tmp_path) -> None:
    cluster = Cluster(tmp_path, WEB)
    assert cluster.deploy("a") == 0
    spec = cluster.view.find_service("shop_web").spec
    stored = evolve(spec, update=evolve(spec.update, trusts_health=False))
    cluster.view = then(cluster.view, PutService(spec=stored))
    assert cluster.deploy("a") == 0
    web = cluster.view.find_service("shop_web")
    assert (web.spec.update.trusts_health, len(cluster.view.tasks)) == (True, 1)
