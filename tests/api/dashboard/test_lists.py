"""The pages of tables: their content, what each role reads, and a stack's buttons."""

import pytest
from attrs import evolve
from playwright.async_api import expect

from meshswarm.actions.stacks.addresses import Address
from meshswarm.api.dashboard.lists import page as tables
from meshswarm.api.dashboard.lists.choice import list_page
from meshswarm.api.dashboard.lists.routes import address_links
from meshswarm.api.dashboard.models.overview import answer
from meshswarm.api.dashboard.models.service_page import service_page
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import Backup, Part, PartKind
from meshswarm.model.entry import ENTRY, Certificate, EntrySettings, HttpEntry
from meshswarm.model.file import Secret
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.store.commands import PutStack
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.git import PauseSource, PutSource
from meshswarm.store.view import View
from tests.support import routed
from tests.support.browser import browsing, check_fit
from tests.support.clusters_shown import LED, calm
from tests.support.dev import dev_cluster, process_service
from tests.support.following import source_spec
from tests.support.git_world import GitWorld
from tests.support.http_api import free_address, login_path
from tests.support.stage import staged
from tests.support.standby_world import A, StandbyWorld

MARKUP = '<img src=x id=taken>"<!--/part-->'
ADMIN, VIEWER = Access(), Access(role=AccessRole.VIEW)
OTHER_STACK = Access(role=AccessRole.DEPLOY, stacks=("blog",))


def shop() -> View:
    """Return a volume with a standby and a backup, a secret, and a stack with two revisions."""
    world = StandbyWorld.with_db()
    for number, names in enumerate((["shop_web"], ["shop_web", "shop_api"]), start=1):
        task = {"image": f"shop:{number}", "environment": {"KEY": f"hunter{number}"}}
        login = f"middlewares.m.basicauth.users=ada:hunter{number}"
        spec = StackSpec(
            name="shop", services=tuple(routed.spec(name, login, **task) for name in names)
        )
        world.do(PutStack(spec=spec, note=RevisionNote(message=MARKUP), builds_on=number - 1))
    at_ms = world.view.clock_ms
    part = Part(kind=PartKind.DATA, name=world.row.names[0], node="a", snapshot="s", size_bytes=812)
    backup = Backup(id="20300131T040000Z", started_at_ms=at_ms, ended_at_ms=at_ms, parts=(part,))
    times = {"version": 1, "created_at_ms": at_ms, "updated_at_ms": at_ms}
    secret = Secret(name="api_key", sealed=b"hunter", digest=b"d", key_id="k", **times)
    return evolve(world.view, backups=Map({backup.id: backup}), secrets=Map({secret.name: secret}))


def with_routes() -> View:
    """Return a cluster with a route whose certificate was refused."""
    home = calm()
    home.service(ENTRY, "traefik", "desk")
    web = home.rows["id-shop_web"]
    labels = (
        routed.host("shop.example.org"),
        "routers.r.tls.certresolver=le",
        "services.s.loadbalancer.server.port=80",
    )
    home.rows[web.id] = evolve(web, spec=routed.spec("shop_web", *labels))
    entry = HttpEntry(settings=EntrySettings(authority="https://ca.example.org"))
    refused = Certificate(name="shop.example.org", error="the name has no DNS record")
    return evolve(
        home.view(), http_entries=Map({ENTRY: entry}), certificates=Map({refused.name: refused})
    )


def with_git() -> GitWorld:
    """Return a stack with drift and a refused commit, whose source cannot be read."""
    world = GitWorld("1a2b3c4d5e6f")
    world.scale(2)
    world.run(8)
    world.refuse("9f8e7d6c5b4a", f"compose.yml:4: web has no image\n{MARKUP}", author=MARKUP)
    world.poll(trouble="the server did not answer within 30 s")
    return world


def sections(view, kind, access=ADMIN, **choice):
    page = list_page(Scene(surveyed(view, view.clock_ms), LED), kind, access, **choice)
    return {section.title: section for section in page.sections}


def test_a_stack_shows_changes_and_its_file_without_secret_values():
    shown = sections(shop(), "stack", name="shop")
    changes = [row.cells for row in shown["Changes from revision 1 to 2"].rows]
    assert ("shop_web", "image changed", "shop:1", "shop:2") in changes
    assert ("shop_web", "environment KEY changed", "", "") in changes
    assert "KEY: (hidden)" in shown["The file of revision 2"].text
    assert "hunter" not in repr(shown)
    present, earlier = (row.button for row in shown["Revisions"].rows)
    assert (None, False) == (present, earlier.is_advised)
    assert "This removes shop_api." in earlier.asks
    assert "does not have" in sections(shop(), "stack", name="shop", revision=9)["Revision 9"].note


def test_callers_read_only_what_their_role_and_stacks_allow():
    view = shop()
    assert "api_key" in repr(sections(view, "events"))
    assert "api_key" not in repr(sections(view, "events", VIEWER))
    assert "KEY changed" not in repr(sections(view, "stack", VIEWER, name="shop"))
    scene = Scene(surveyed(view, view.clock_ms), LED)
    assert list_page(scene, "stack", OTHER_STACK, name="shop", revision=1) is None


def test_the_dialogs_of_a_service_say_what_git_does_to_a_change():
    scene = Scene(surveyed(GitWorld("a", mends=True).view, 0), LED)
    asked = {button.label: button.asks for button in service_page(scene, "shop_web").buttons}
    for label in ("Scale", "Remove"):
        assert "follows git source repo: changes by hand are undone in seconds" in asked[label]


def test_a_stack_shows_its_commits_and_the_buttons_of_its_source():
    world = with_git()
    shown = sections(world.view, "stack", name="shop")
    _, reason, rest = shown["Last commits"].rows[0].cells[-1]
    assert (reason.lines[1:], rest) == (
        [MARKUP],
        "the stack runs commit 1a2b3c4 by Ada (Change), with changes by hand\n"
        "push a correction, or try this commit again: meshswarm git sync repo --force --stack shop",
    )
    assert "eve changed replicas" in str(shown["Changes by hand"].rows[0])
    assert "1a2b3c4 by Ada" in shown["Revisions"].rows[0].cells
    (row,) = shown["Git sources"].rows
    assert ("Sync", "Pause") == (row.button.label, row.second_button.label)
    assert [True, False, False] == [
        row.button.is_for(access) for access in (ADMIN, VIEWER, OTHER_STACK)
    ]
    world.propose(PutSource(spec=source_spec("shop", "blog")))
    (row,) = sections(world.view, "git", OTHER_STACK)["Git sources"].rows
    assert [True, False] == [
        button.is_for(OTHER_STACK) for button in (row.button, row.second_button)
    ]
    world.propose(PauseSource(name="repo"))
    (row,) = sections(world.view, "git")["Git sources"].rows
    assert ("meshswarm git resume repo", None) == (row.button.command, row.second_button)


def test_a_stack_whose_first_commit_was_refused_has_a_page_and_is_on_the_overview():
    world = GitWorld()
    world.refuse("a")
    assert "The last commit of stack shop" in str(sections(world.view, "stacks")["Stacks"].rows[0])
    assert "no image" in str(sections(world.view, "stack", name="shop")["Last commits"].rows[0])
    (said,) = answer(Scene(surveyed(world.view, world.now_ms), LED), [])
    assert str(said) == "The last commit of stack shop does not run."


def test_a_volume_names_its_copies_its_backup_and_a_lost_node():
    (row,) = sections(shop(), "volumes")["Volumes"].rows
    assert str(row).endswith(" a db b (in sync)  ago, 812 B")
    world = StandbyWorld.with_db()
    world.kill(A)
    world.wait(60_000)
    (row,) = sections(world.view, "volumes")["Volumes"].rows
    assert ("down", "none") == (row.tone, row.cells[-1])


def test_routes_link_to_the_app_and_say_why_a_certificate_is_missing():
    shown = sections(with_routes(), "routes", search="shop.example")
    assert "https://shop.example.org" == shown["Addresses"].rows[0].cells[1][0].address
    (row,) = shown["Certificates"].rows
    assert ("down", "the name has no DNS record") == (row.tone, row.cells[-1])


def test_each_port_is_named_once_however_many_nodes_publish_it():
    ports = [
        Address(address=f"{host}:{port}", protocol=protocol, node=host)
        for port, protocol in ((80, "tcp"), (443, "tcp"), (53, "udp"))
        for host in ("a", "b", "[fd00::1]")
    ]
    web, secure, dns = address_links(ports)[::2]
    assert ("http://a:80", "https://a:443", "a:53/udp") == (web.address, secure.address, dns)


def test_the_search_finds_rows_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(tables, "MAX_ROWS", 2)
    view = calm().view()
    assert 2 == len((first := sections(view, "events")["Events"]).rows) < first.total
    found = sections(view, "events", search="Node CELLAR")["Events"].rows
    assert {"cellar"} == {str(row.cells[0]) for row in found}


async def check_looks(page, name):
    await check_fit(page, f"list-{name}")
    assert 0 == await page.locator("#taken").count()
    assert "hunter" not in await page.content()


@pytest.mark.browser
async def test_each_list_answers_fits_a_phone_and_refuses_in_words(tmp_path, chromium):
    address, view = free_address(), shop()
    async with (
        staged(tmp_path, listen=address) as stage,
        browsing(chromium, f"http://{address}") as page,
    ):
        await page.goto(await login_path(stage.manager, "ada", ADMIN))
        await page.wait_for_url("/ui/")
        view = evolve(view, members=stage.backend.view.members)
        others = {"routes": with_routes(), "git": with_git().view}
        for path, words in {
            "routes": "There is no valid certificate for shop.example.org.",
            "git": MARKUP,
            "stacks": "The cluster has 1 stack.",
            "stacks/shop": MARKUP,
            "volumes": "b (in sync)",
            "secrets": "api_key",
            "users": "ada",
            "add-node": "meshswarm node add",
            "events": "shop_api",
        }.items():
            stage.view = others.get(path, view)
            await page.goto(f"/ui/{path}")
            await expect(page.locator("main")).to_contain_text(words)
            await check_looks(page, path.rpartition("/")[2])
        await page.fill("#q", "secret")
        await expect(page.locator("td.name")).to_have_text(["api_key"])

        await page.goto("/ui/stacks/shop")
        await page.click("summary")
        stage.view = evolve(view, tasks=Map(), tasks_by_service=Map(), tasks_by_node=Map())
        await expect(page.locator("#services")).to_contain_text("0 of 1")
        await expect(page.locator("details pre")).to_be_visible()

        await page.goto(await login_path(stage.manager, "eve", VIEWER))
        await page.wait_for_url("/ui/")
        for path, status in {
            "secrets": 403,
            "live/secrets": 403,
            "stacks/gone": 404,
            "stacks/shop?revision=x": 400,
            "logs?text=" + "x" * 300: 400,
            "stacks/shop": 200,
        }.items():
            assert status == (await page.goto(f"/ui/{path}")).status, path
        assert 0 == await page.locator("main button, a[href='/ui/secrets']").count()


@pytest.mark.browser
async def test_a_real_stack_is_searched_rolled_back_and_removed(tmp_path, chromium):
    secret = "    secrets: [key]\nsecrets:\n  key: {file: key.txt}"
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        for number in (1, 2):
            (dev.directory.parent / "key.txt").write_text(f"hunter{number}")
            talks = f"echo 'Hello ({number} {MARKUP}'; echo other; exec sleep 1000"
            dev.deploy(process_service(replicas=1, command_=talks, more=secret))
        async with browsing(chromium, next(dev.directory.glob("n1/**/docker.sock"))) as page:
            assert 404 == (await page.goto("/ui/logs?of=gone&text=hello+(2")).status
            await page.fill("[name=of]", "t")
            await page.keyboard.press("Enter")
            await expect(page.locator("#found samp")).to_have_text([f"Hello (2 {MARKUP}"])
            await page.goto("/ui/logs?text=hello+(2&around=2")
            await expect(page.locator("#found samp")).to_have_text([f"Hello (2 {MARKUP}", "other"])
            await check_looks(page, "logs")

            unasked = await page.request.post("/ui/do/stack-rollback", form={"stack": "t", "to": 1})
            assert "brings back the replaced secret" in await unasked.text()
            await page.goto("/ui/stacks/t?revision=1")
            await check_looks(page, "revision")
            for label, harm, result in (
                ("Roll back to 1", "get their old values back: t_key.", "3 (present)"),
                ("Remove", "no rollback can undo this", "There is no stack t."),
            ):
                await page.locator("main").get_by_role("button", name=label).click()
                await expect(page.locator("#sure")).to_contain_text(harm)
                await page.click("#sure [value=yes]")
                await expect(page.locator("main")).to_contain_text(result)
