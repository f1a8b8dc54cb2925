"""`docker events` for the objects of a swarm, and the labels of swarm-cronjob."""

import json

from meshswarm.store.commands import PutConfig, RemoveService, ScaleService
from meshswarm.store.topics.jobs import RunJob
from tests.api.test_docker_objects import WEB, api, refused
from tests.support.managers import idle_service


def brief(line):
    event = json.loads(line)
    return event["Type"], event["Action"], event["Actor"]["Attributes"]


async def test_changes_come_as_events_with_old_and_new_values(tmp_path):
    only = {"filters": '{"type": ["service"], "service": ["web"]}'}
    async with api(tmp_path) as (backend, http), http.stream("GET", "/events", params=only) as got:
        lines, propose = got.aiter_lines(), backend.manager.proposals.propose
        await propose(PutConfig(name="web", data=b""))
        await propose(idle_service("other"))
        await propose(idle_service("web"))
        assert ("service", "create", {"name": "web"}) == brief(await anext(lines))
        web = backend.view.service_ids["web"]
        await propose(ScaleService(service_id=web, replicas=2))
        scaled = {"name": "web", "replicas.old": "0", "replicas.new": "2"}
        assert ("service", "update", scaled) == brief(await anext(lines))
        await propose(RemoveService(service_id=web))
        assert ("service", "remove", {"name": "web"}) == brief(await anext(lines))


async def test_past_events_end_at_until_and_bad_parameters_are_refused(tmp_path):
    async with api(tmp_path) as (backend, http):
        await backend.manager.proposals.propose(PutConfig(name="site", data=b""))
        until = f"{backend.view.clock_ms / 1_000:.3f}"
        answer = await http.get(f"/events?since=1&until={until}")
        events = [brief(line) for line in answer.text.splitlines()]
        assert [("config", "create", {"name": "site"})] == events
        assert "" == (await http.get("/events?since=1&until=2")).text
        refused(await http.get("/events?since=2&until=1"), 400, "cannot be after")
        refused(await http.get('/events?filters={"x":["a"]}'), 400, "invalid filter")


async def test_a_job_follows_the_service_with_the_labels_of_swarm_cronjob(tmp_path):
    def posted(schedule, enable="true"):
        labels = {"swarm.cronjob.enable": enable, "swarm.cronjob.schedule": schedule}
        return WEB | {"Labels": labels, "Mode": {"Replicated": {"Replicas": 0}}}

    async def update(body):
        version = backend.view.service_named("web").version
        return await http.post(f"/services/web/update?version={version}", json=body)

    async with api(tmp_path) as (backend, http):
        refused(await http.post("/services/create", json=posted("61 * * * *")), 400, "schedule")
        await http.post("/services/create", json=posted("@yearly"))
        assert "0 0 1 1 *" == backend.view.job_named("web").spec.schedule.cron
        refused(await update(posted("")), 400, "schedule")
        await update(posted("0 0 29 2 *"))
        assert "0 0 29 2 *" == backend.view.job_named("web").spec.schedule.cron
        await update(posted("@yearly", enable="false"))
        assert not backend.view.jobs

        await update(posted("@yearly"))
        await backend.manager.proposals.propose(RunJob(job_id=backend.view.job_ids["web"]))
        assert {"web", "web-1"} == set(backend.view.service_ids)
        assert ["web"] == [row["Spec"]["Name"] for row in (await http.get("/services")).json()]
        await http.delete("/services/web")
        assert (0, 0) == (len(backend.view.jobs), len(backend.view.services))
