"""Buttons, what-if, deploy and the terminal in Chromium, on three nodes that run processes."""

import asyncio
import re
import tempfile
from pathlib import Path

import pytest
from playwright.async_api import expect

from meshswarm.api.dashboard import packages, what_if
from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import PutService, RegisterNode
from meshswarm.store.topics.volumes import HoldVolumes
from tests.support.browser import Forwarder, browsing, check_fit
from tests.support.builders import service_spec
from tests.support.dev import dev_cluster, eventually, is_alive
from tests.support.http_api import serving
from tests.support.managers import managers

pytestmark = pytest.mark.browser


def service(name: str, deploy: str = "", command: str = "exec sleep 1000", more: str = "") -> str:
    return f"""  {name}:
    x-meshswarm: {{runtime: process}}
    command: [sh, -c, "{command}"]
    stop_grace_period: 1s
    deploy: {{update_config: {{monitor: 1s, parallelism: 0}}, {deploy}}}
{more}"""


SHOP = (
    "services:\n"
    + service("web", "replicas: 3")
    + service("db", "placement: {constraints: [node.hostname == n2]}")
)


@pytest.fixture(scope="module")
def dev():
    with tempfile.TemporaryDirectory() as folder, dev_cluster(Path(folder)) as cluster:
        cluster.deploy(SHOP, name="shop")
        yield cluster


def socket_of(dev) -> Path:
    """The socket of a manager that does not lead."""
    follower = next(name for name, row in dev.nodes().items() if not row["leader"])
    return next((dev.directory / follower).rglob("*.sock"))


async def rows_of(page, table: str) -> list[list[str]]:
    cells = "rows => rows.map(row => [...row.cells].map(cell => cell.textContent.trim()))"
    return await page.eval_on_selector_all(f"{table} tbody tr", cells)


async def test_what_if_draws_the_forecast_and_follows_the_question(dev, chromium):
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/what-if?kill=n2")
        answer = page.locator("#answer")
        await expect(answer).to_have_text("shop_db stays down. All else goes on.")
        db, web = await rows_of(page, "#moves")
        assert ["", "shop_db.1", "nowhere", "", "stays down"] == db
        assert (web[2] in ("to n1", "to n3"), "none") == (True, web[4])
        await expect(page.locator("#moves .note")).to_contain_text("shop_db.1 stays down")
        verdicts = ["no outage", "1 stays down", "no outage"]
        await expect(page.locator("#others li > :last-child")).to_have_text(verdicts)
        await check_fit(page, "what-if")
        await page.get_by_label("Node").select_option("n3")
        await page.get_by_label("Event").select_option("is drained")
        await expect(answer).to_have_text("No service has an outage.")
        assert page.url.endswith("?drain=n3")


async def test_what_if_says_why_it_has_no_forecast(tmp_path, chromium, monkeypatch):
    async def refuse(*_: object) -> None:
        raise Unavailable("<b>too many</b> forecasts run", hint="ask again")

    monkeypatch.setattr(what_if, "run_child", refuse)
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(manager := cluster.members[0]) as backend,
        Forwarder(backend.settings.http_socket).listening() as port,
        browsing(chromium, port.address) as page,
    ):
        facts = {"address": "", "incarnation": 1, "labels": {}, "description": NodeDescription()}
        me = next(member for member in backend.view.members.values() if member.name == "n1")
        await manager.propose(
            RegisterNode(node_id=me.id, name="n1", role=NodeRole.MANAGER, **facts)
        )
        await page.goto("/ui/what-if")
        answer = page.locator("#answer")
        await expect(answer).to_have_text(
            "There is no forecast: <b>too many</b> forecasts run. ask again"
        )
        await expect(page.locator("#others li > :last-child")).to_have_text(["not computed"])
        port.cut()
        await page.get_by_label("Event").select_option("is drained")
        await expect(answer).to_have_text(re.compile("There is no forecast: .*manager"))


async def test_deploy_shows_faults_then_the_plan_then_its_progress(dev, chromium):
    dev.deploy("services:\n" + service("proxy") + service("old") + service("dns"), name="edge")
    new = service("proxy", command="exec sleep $TIME") + service("dns") + service("logs")
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/deploy")
        answer, file = page.locator("#answer h1"), page.get_by_label("Compose file")
        await file.fill("services:\n  a:\n    image: a")
        await expect(answer).to_contain_text("Give the stack a name.")
        await expect(page.locator("#numbers")).to_have_text("1 2 3")
        await file.fill("name: edge\nservices:\n  a:\n    image: a\n    env_file: <b>.env\n")
        await expect(answer).to_have_text("This cannot be deployed: compose.yml has an error.")
        await expect(page.locator("#plan .note")).to_contain_text("`<b>.env` cannot be read")
        await page.get_by_role("button", name="Line 5:").click()
        assert "    env_file: <b>.env" == await page.evaluate("getSelection().toString()")

        await page.get_by_text("Variables").click()
        await page.get_by_label("Variables").fill("TIME=999")
        await page.get_by_label("stack").fill("edge")
        content = {"name": "c.yml", "mimeType": "text/yaml", "buffer": f"services:\n{new}".encode()}
        await page.set_input_files("#chosen", content)
        await expect(file).to_have_value(f"services:\n{new}")
        await page.reload()  # the file, the name and the variables stay
        await expect(answer).to_contain_text("This creates 1 service, changes 1 and removes 1.")
        assert {
            "edge_logs": "created",
            "edge_proxy": "changed",
            "edge_old": "removed",
            "edge_dns": "as it is",
        } == {row[1]: row[2] for row in await rows_of(page, "#plan > table")}
        await check_fit(page, "deploy-plan")
        await page.get_by_role("button", name="Deploy, and remove edge_old").click()
        await expect(answer).to_have_text("edge is deployed.")
        await expect(page.locator(".progress")).to_contain_text("stack edge runs as the file says")
        names = {row["name"] for row in dev.rows("service", "ls", "--filter", "stack=edge")}
        assert {"edge_proxy", "edge_dns", "edge_logs"} == names

        await file.press("Enter")
        await expect(answer).to_have_text("No service would change. edge is as the file says.")
        await page.evaluate("() => { window.fetch = () => new Promise(() => {}) }")  # no new plan
        await file.press("Enter")
        assert await page.is_disabled("#go"), "the plan on show is that of another text"
    dev.run("stack", "rm", "edge", "--detach")


async def test_a_deploy_that_is_rolled_back_says_so(dev, chromium):
    dev.deploy("services:\n" + service("app"), name="bad")
    failing = service("app", command="exit 3").replace(
        "monitor:", "failure_action: rollback, monitor:"
    )
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/deploy")
        await page.get_by_label("Compose file").fill(f"name: bad\nservices:\n{failing}")
        await page.click("#go")
        await expect(page.locator("#answer h1")).to_have_text(
            re.compile("not succeed.*rolled back")
        )
        await expect(page.get_by_role("link", name="Its logs")).to_be_visible()
    dev.run("stack", "rm", "bad", "--detach")


async def test_a_deploy_that_stays_failed_has_a_button_to_go_back(dev, chromium):
    dev.deploy("services:\n" + service("app"), name="stuck")
    top = "name: stuck\nx-meshswarm: {rollback_on_failure: false}\nservices:\n"
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/deploy")
        await page.get_by_label("Compose file").fill(top + service("app", command="exit 3"))
        await page.click("#go")
        await press(page, "Roll back to 1", "stuck returns to revision 1.", asks=True)
        await check_fit(page, "deploy-failed")
    dev.run("stack", "rm", "stuck", "--detach")


async def test_one_variable_is_changed_with_its_plan(dev, chromium):
    more = "    environment: {MODE: old, DATABASE_URL: hunter2}\n"
    dev.deploy("services:\n" + service("app", more=more) + service("dns"), name="v")
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/stacks/v")
        await check_fit(page, "stack-buttons")
        await page.get_by_role("link", name="Change a variable").click()
        await page.wait_for_url("/ui/variables?stack=v")
        await check_fit(page, "variables")
        await page.get_by_role("button", name="MODE").click()
        await page.get_by_label("New value").fill("new")
        await expect(page.locator("#plan")).to_contain_text("environment MODE changed")
        await check_fit(page, "variables-plan")
        await page.click("#go")
        await expect(page.locator("#answer h1")).to_have_text("v is deployed.")
        await page.get_by_role("link", name="Change another variable").click()
        await expect(page.locator("#names li").last).to_have_text("MODE changed here · v_app")
    dev.run("stack", "rm", "v", "--detach")


async def press(page, label: str, said: str, *, asks: bool = False, number: str = "") -> None:
    await page.locator("main").get_by_role("button", name=label).first.click()
    if number:
        await page.fill("#sure input", number)
    if asks or number:
        await page.click("#sure .go")
    await expect(page.locator("#toast")).to_have_text(said)


async def test_the_buttons_of_a_service_run_their_commands(dev, chromium):
    # Resume ends a delay that has begun, so only a third replica keeps the rollout under way.
    slow = service("app", "replicas: 3").replace("parallelism: 0", "delay: 1h")
    dev.deploy(f"services:\n{slow}", name="b")
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/services/b_app")
        await press(page, "Restart", "b_app restarts.", asks=True)
        await press(page, "Pause", "The rollout of b_app is paused.")
        await press(page, "Resume", "The rollout of b_app goes on.")
        await press(page, "Roll back", "b_app rolls back.", asks=True)
        await press(page, "Scale", "b_app scales to 1.", number="1")
        assert [1] == [row["desired"] for row in rows_named(dev, "b_app")]
        await press(page, "Scale", re.compile("at most"), number="999999999")
        await press(page, "Remove", "b_app is removed.", asks=True)
    assert [] == rows_named(dev, "b_app")


def rows_named(dev, name: str) -> list[dict]:
    return [row for row in dev.rows("service", "ls") if row["name"] == name]


AS_DRAGGED_FILE = """text => {
    const dragged = new DataTransfer();
    dragged.items.add(new File([text], "compose.yml"));
    return dragged;
}"""


async def test_the_buttons_of_jobs_and_hosts_run_their_commands(dev, chromium):
    job = service("tidy").partition("    deploy")[0]
    text = f"name: j\njobs:\n{job}    triggers: {{schedule: ['0 0 1 1 *']}}\n"
    async with browsing(chromium, socket_of(dev)) as page:
        await page.goto("/ui/deploy")
        dropped = await page.evaluate_handle(AS_DRAGGED_FILE, text)
        await page.dispatch_event("#file", "drop", {"dataTransfer": dropped})
        await expect(page.locator("#answer h1")).to_have_text("This creates 1 job.")
        await page.click("#go")
        await expect(page.locator("#answer h1")).to_have_text("j is deployed.")
        await page.get_by_role("link", name="See its services").click()
        await expect(page.locator("#jobs")).to_contain_text("Has not run yet; scheduled: 0 0 1 1 *")
        await page.click("#jobs a")
        await expect(page.locator("#say")).to_contain_text("j_tidy has not run yet.")
        await page.wait_for_load_state()
        await press(page, "Run now", "j_tidy runs.")
        await page.click("#run-1 a")
        await page.wait_for_url("/ui/services/j_tidy-1")
        await press(page, "Pause its schedule", "The schedule of j_tidy is paused.")
        await press(page, "Resume its schedule", "The schedule of j_tidy goes on.")
        await press(page, "Cancel the job", "j_tidy is cancelled.", asks=True)
        await press(page, "Run again", "j_tidy runs.")
        await page.goto("/ui/hosts/n3")
        await press(page, "Pause", "n3 takes no new tasks.")
        await press(page, "Drain", "The drain of n3 has begun.", asks=True)
        await press(page, "Activate", "n3 takes tasks again.")


async def test_a_terminal_types_resizes_and_ends(dev, chromium):
    packages.fetch_missing()
    task = dev.tasks("shop_db")[0]["id"]
    async with (
        Forwarder(socket_of(dev)).listening() as port,
        browsing(chromium, port.address) as page,
    ):
        await page.goto(f"/ui/terminal/{task}")
        screen, state = page.locator(".xterm-rows"), page.locator("#state")

        async def answer_to(command: str, pattern: str) -> re.Match[str]:
            await expect(state).to_contain_text("Shift+Tab")
            await page.keyboard.insert_text(command)
            await page.keyboard.press("Enter")
            await expect(screen).to_contain_text(re.compile(pattern))
            return re.search(pattern, await screen.text_content())

        await answer_to(r"printf '\033[38;2;1;2;3m<b>%s\033[0m\n' $((6*7))ä", "<b>42ä")
        await expect(screen.get_by_text("<b>42")).to_have_css("color", "rgb(1, 2, 3)")
        await expect(screen).to_have_css("font-size", "13px")  # a rule that xterm.js makes
        wide = await answer_to("echo wide $(stty size).", r"wide \d+ (\d+)\.")
        async with page.expect_response(re.compile(r"/ui/terminal/.*/.*\?rows")):
            await page.set_viewport_size({"width": 800, "height": 900})
        narrow = await answer_to("echo narrow $(stty size).", r"narrow \d+ (\d+)\.")
        assert 60 < int(narrow[1]) < 100 < int(wide[1])
        await page.keyboard.type("exit 3\n")
        await expect(state).to_have_text("The command ended with exit code 3.")
        await check_fit(page, "terminal")

        await page.get_by_role("button", name="Run").click()
        shell = await answer_to("echo pid $$.", r"pid (\d+)\.")
        port.cut()
        await expect(state).to_contain_text("the connection to the manager broke")
        await asyncio.to_thread(eventually, lambda: not is_alive(shell[1]))


async def test_a_service_starts_without_the_data_of_a_lost_host(tmp_path, chromium, monkeypatch):
    mount = Mount(kind=MountKind.VOLUME, source="data", target="/data")
    held = HoldVolumes(service="db", slot="1", node_id="gone", names=("data",), placed_at=1)
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(manager := cluster.members[0]) as backend,
        browsing(chromium, backend.settings.http_socket) as page,
    ):
        await manager.propose(held)
        await manager.propose(PutService(spec=service_spec("db", mounts=(mount,))))
        await page.goto("/ui/services/db")
        said = "Tasks may start without the data of data."
        await press(page, "Start without its data", said, asks=True)
        assert backend.view.held_volumes["db.1"].node_id is None

        monkeypatch.setattr(packages, "missing", lambda: packages.PACKAGES)
        await page.goto(f"/ui/terminal/{next(iter(backend.view.tasks))}")
        await expect(page.locator("#content h1")).to_contain_text("This manager has no terminal.")
        await expect(page.locator("#content")).to_contain_text(f"python -m {packages.__name__}")
