"""Actions print nothing. A program gets their warnings, progress and results as values."""

from pathlib import Path

import pytest
from attrs import evolve

import meshswarm
from meshswarm.actions.events import (
    Accepted,
    Applied,
    Notice,
    Progress,
    Proposing,
    Result,
    Serving,
    WaitEnded,
)
from meshswarm.actions.services import verbs
from meshswarm.actions.simulation import question_of
from meshswarm.actions.stacks.changes import plan_base
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.dry_run import dry_run, plan
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import load_stack
from meshswarm.actions.stacks.report import DeployOutcome
from meshswarm.errors import Conflict, WaitTimedOut
from meshswarm.sdk.cluster import open_streams
from meshswarm.store.commands import PutConfig
from tests.actions.checks.test_volume_warnings import deployed_database
from tests.support.fake_cluster import then

NFS = "{driver_opts: {type: nfs, o: addr=192.0.2.9, device: ':/db'}}"
DATABASE = "db: {image: db, volumes: ['data:/data']}"


@pytest.fixture
def client(tmp_path, capsys):
    """A cluster whose database has data in shop_data. The test may print nothing."""
    deployed = deployed_database(tmp_path / "compose.yml")
    capsys.readouterr()
    yield deployed
    assert ("", "") == capsys.readouterr()


@pytest.fixture
def shop(tmp_path):
    def loaded(services=DATABASE, rest="volumes: {data: {}}"):
        (tmp_path / "compose.yml").write_text(f"name: shop\nservices: {{{services}}}\n{rest}")
        return load_stack(tmp_path)

    return loaded


async def simulate(client, loaded):
    question_of(await client.read(), [], stack=loaded)


async def try_out(client, loaded):
    raise (await dry_run(client, loaded)).refused


async def test_a_deploy_reports_its_steps_in_order_and_returns_its_result(client, shop):
    events = []
    loaded = shop(DATABASE.replace("data:", "new:"), "volumes: {new: {}}")
    result = await deploy(client, loaded, tell=events.append)
    warning = (
        "shop_db gets the new volume shop_new at /data, without the data in shop_data, which "
        "stays on n1"
    )
    assert ((("shop_db", "updated"),), (warning,)) == (result.effects, result.warnings)
    assert ("shop", DeployOutcome.DEPLOYED) == (result.stack, result.outcome)
    steps = dict.fromkeys(type(event) for event in events if not isinstance(event, Notice))
    assert [Proposing, Accepted, Applied, Progress, WaitEnded, Serving] == list(steps)
    assert "stack shop runs as the file says (stack revision 2)" == str(events[-2])


async def test_a_plan_has_the_warnings_of_its_deploy(client, shop):
    loaded = shop(DATABASE.replace("data:", "new:"), "volumes: {new: {}}")
    planned = await plan(client, loaded)
    assert ["shop_db"] == [service.name for service in planned.changes.services]
    assert () != planned.warnings == (await deploy(client, loaded)).warnings


@pytest.mark.parametrize("action", [deploy, try_out, plan, simulate])
@pytest.mark.parametrize(
    ("rest", "words"),
    [
        (f"volumes: {{data: {NFS}}}", "would start without that data"),
        ("volumes: {data: {}}\nconfigs: {motd: {content: hi}}", "does not belong to stack shop"),
    ],
)
async def test_all_ways_to_a_stack_refuse_the_same(client, shop, action, rest, words):
    client.view = before = then(client.view, PutConfig(name="shop_motd", data=b"theirs"))
    uses = ", configs: [motd]}" if "motd" in rest else "}"
    with pytest.raises(Conflict, match=words):
        await action(client, shop(DATABASE.removesuffix("}") + uses, rest))
    assert before.services == client.view.services


@pytest.mark.parametrize("action", [deploy, try_out, plan])
async def test_another_project_with_the_same_name_is_refused(client, shop, action):
    with pytest.raises(Conflict, match="this file has none of its services"):
        await action(client, shop("web: {image: web}", ""))


async def test_a_stack_that_runs_only_a_service_with_a_profile_is_the_same_project(client, shop):
    with_profile = DATABASE.removesuffix("}") + ", profiles: [tools]}, web: {image: web}"
    await deploy(client, shop(with_profile), Choices(keeps_orphans=True), wait_s=None)
    assert {"shop_db", "shop_web"} == {*client.view.service_ids}


async def test_any_change_after_a_plan_needs_a_new_plan(client, shop):
    for change in (
        lambda: deploy(client, shop(DATABASE + ", web: {image: web}")),
        lambda: deploy(client, shop(DATABASE + ", web: {image: web, environment: {A: b}}")),
        lambda: verbs.scale(client, [("shop_web", 2)], wait_s=None),
    ):
        agreed = Choices(plan_base=plan_base(client.view, "shop"))
        await change()
        with pytest.raises(Conflict, match="has changed since this plan"):
            await deploy(client, shop(), agreed)
    result = await deploy(client, shop(), Choices(plan_base=plan_base(client.view, "shop")))
    assert ("shop_web", "removed") in result.effects


async def test_a_rollback_cannot_leave_data_behind(client, shop):
    await deploy(client, shop(DATABASE.replace("data:", "far:"), f"volumes: {{far: {NFS}}}"))
    shared = client.view.find_service("shop_db").revision
    await deploy(client, shop(DATABASE.replace("data:", "far:"), "volumes: {far: {}}"))
    with pytest.raises(Conflict, match="shop_far has data on n1"):
        await verbs.rollback(client, "shop_db", shared)


async def test_an_update_takes_a_function_that_edits_the_spec(client):
    result = await verbs.update(client, "shop_db", lambda spec: evolve(spec, labels={"a": "1"}))
    assert Result(effects=(("shop_db", "updated"),), warnings=()) == result
    assert {"a": "1"} == client.view.find_service("shop_db").spec.labels


async def test_a_wait_that_fails_ends_its_progress(client):
    events, client.on_change = [], None
    with pytest.raises(WaitTimedOut):
        await verbs.scale(client, [("shop_db", 2)], wait_s=0.05, tell=events.append)
    assert WaitEnded() == events[-1]


async def test_a_program_finds_the_warnings_of_its_file_in_the_report(
    client, shop, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    shop(DATABASE + ", web: {image: 'web$NOT_SET'}")
    async with open_streams() as streams:
        report = await meshswarm.AsyncCluster(client, streams, lambda _: None).deploy(tmp_path)
    assert 1 == sum("NOT_SET" in text for text in report.warnings)


async def test_the_example_of_the_manual_runs(client, shop, tmp_path, monkeypatch):
    page = (Path(meshswarm.__file__).parent / "docs" / "python.md").read_text()
    names = {}
    exec(page.split("```python\n")[-1].partition("```")[0], names)
    shop(DATABASE + ", web: {image: web}")
    (tmp_path / "compose.yml").rename(tmp_path / "compose.yaml")
    monkeypatch.chdir(tmp_path)
    effects, _ = await names["release"](client)
    assert ("shop_web", "created") in effects
    assert 3 == client.view.find_service("shop_web").spec.replicas
