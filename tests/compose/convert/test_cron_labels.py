"""A service with the labels of swarm-cronjob is a job."""

import json

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.job import Concurrency
from meshswarm.model.service import Mode, RestartCondition
from tests.compose.loading import in_service, loaded


def stack(schedule, mode="replicated", **more):
    given = {"enable": "true", "schedule": schedule, **more}
    labels = {f"swarm.cronjob.{key.replace('_', '-')}": value for key, value in given.items()}
    deploy = {"mode": mode, "labels": labels, "restart_policy": {"condition": "any"}}
    return loaded(in_service(f"deploy: {json.dumps(deploy)}")).spec


@pytest.mark.parametrize(
    ("written", "cron", "timezone"),
    [
        ("*/5 * * * *", "*/5 * * * *", "UTC"),
        ("0 0 */24 ? * *", "0 */24 * * *", "UTC"),
        ("CRON_TZ=Europe/Paris 30 3 * * MON-FRI", "30 3 * * MON-FRI", "Europe/Paris"),
        ("@weekly", "0 0 * * 0", "UTC"),
        ("@every 15m", "*/15 * * * *", "UTC"),
        ("@every 1h60m", "0 */2 * * *", "UTC"),
        ("@every 24h", "0 0 * * *", "UTC"),
    ],
)
def test_a_schedule_is_read_as_swarm_cronjob_reads_it(written, cron, timezone):
    (job,) = stack(written).jobs
    assert (cron, timezone) == (job.schedule.cron, job.schedule.timezone)


def test_the_job_takes_the_place_of_the_service():
    spec = stack("@daily", replicas="3")
    (job,) = spec.jobs
    run = job.service
    assert ((), Concurrency.REPLACE) == (spec.services, job.schedule.concurrency)
    assert (Mode.REPLICATED_JOB, 3, {}) == (run.mode, run.replicas, run.labels)
    assert RestartCondition.NONE == run.task.restart.condition
    (job,) = stack("@daily", "global", skip_running="true").jobs
    assert (Mode.GLOBAL_JOB, Concurrency.FORBID) == (job.service.mode, job.schedule.concurrency)
    assert () == stack("@daily", enable="false").jobs


@pytest.mark.parametrize(
    ("schedule", "more", "words"),
    [
        ("", {}, "must be a cron expression"),
        ("*/10 * * * * *", {}, "once a minute at most"),
        ("@every 7m", {}, "minutes that divide an hour"),
        ("TZ=Mars/Base @daily", {}, "no time zone"),
        ("@daily", {"replicas": "0"}, "from 1 to"),
        ("@daily", {"skip_running": "yes"}, "true or false"),
    ],
)
def test_a_label_that_cannot_be_followed_is_a_fault_with_its_line(schedule, more, words):
    with pytest.raises(Invalid) as error:
        stack(schedule, **more)
    (fault,) = error.value.details
    assert fault.startswith("compose.yml:4: services.a.deploy.labels: swarm.cronjob.")
    assert words in fault


CRON = "deploy: {labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: '@daily'}}"


@pytest.mark.parametrize("condition", ["started", "healthy", "completed_successfully"])
def test_nothing_waits_for_a_scheduled_service(condition):
    waits = f"{{cron: {{condition: service_{condition}}}, db: {{condition: service_started}}}}"
    found = loaded(
        f"""services:
          db: {{image: x}}
          cron: {{image: x, restart: always, {CRON}}}
          web: {{image: x, depends_on: {waits}}}
          other: {{image: x, depends_on: [cron], {CRON}}}"""
    )
    specs = (*found.spec.services, *(job.service for job in found.spec.jobs))
    waited = [(spec.name, dependency.service) for spec in specs for dependency in spec.depends_on]
    assert [("p_web", "p_db")] == waited
    assert "does not wait for p_cron, which its labels run on a schedule" in found.warnings[0]


def test_a_scheduled_service_has_no_network_to_share():
    with pytest.raises(Invalid, match="cannot share a namespace with p_b"):
        loaded(in_service("network_mode: service:b") + f"  b: {{image: x, {CRON}}}")
