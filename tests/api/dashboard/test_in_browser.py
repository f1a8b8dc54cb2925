"""Using the pages in Chromium: updates, keys, roles, users' text, and a real cluster."""

import os
import re
import signal
from pathlib import Path

import pytest
from attrs import evolve
from playwright.async_api import expect

from meshswarm.model.access import Access, AccessRole
from meshswarm.model.task import Reason
from meshswarm.pacing.wall_clock import now_ms
from tests.support.browser import PHONE, Forwarder, browsing
from tests.support.clusters_shown import calm, troubled
from tests.support.dev import dev_cluster, process_service
from tests.support.http_api import free_address, login_path
from tests.support.stage import staged

pytestmark = pytest.mark.browser

MARKUP = '<img src=x id=taken>"`<b>`<!--/part--></div>&amp;'

PIN_THE_LIST = """() => document.styleSheets[0].insertRule(
    "#head, #addresses { position: absolute; visibility: hidden }")"""
"""Keeps the list of services under the pointer, although trouble changes the parts above it."""


async def test_a_page_follows_the_cluster_and_is_used_by_keyboard(tmp_path, chromium):
    async with (
        staged(tmp_path) as stage,
        browsing(chromium, stage.backend.settings.http_socket) as page,
    ):
        rows, focused = page.locator("#list td.name"), page.locator(":focus")
        stage.show(home := calm(now_ms()))
        await page.goto("/ui/")
        for key in "jjjk":
            await page.keyboard.press(key)
        await page.evaluate(PIN_THE_LIST)
        await page.hover("#svc-edge_dns")
        home.reject(home.rows["id-media_thumbs"], Reason.PULL_FAILED, "timed out", 9)
        stage.show(home)
        await expect(page).to_have_title("1 down · Overview · home")
        await expect(focused).to_have_text("edge_metrics")
        assert ["edge_dns", "media_thumbs"] == (await rows.all_inner_texts())[:2]
        await page.mouse.move(0, 0)
        await expect(rows.first).to_have_text("media_thumbs")

        stage.show(troubled(now_ms()))
        await page.keyboard.type("/postgres")
        await expect(rows).to_have_text(["media_photos-db", "shop_db"])
        await page.keyboard.press("Escape")
        await expect(rows).to_have_count(14)
        await page.click("#show-changing")
        await expect(rows).to_have_text(["shop_web"])
        await page.wait_for_load_state()
        await page.keyboard.type("j\n")
        await expect(page.locator("#rollout")).to_contain_text("2 of 4")

        await page.wait_for_load_state()
        await page.keyboard.press("?")
        await expect(page.get_by_role("dialog", name="Keys")).to_be_visible()
        await page.keyboard.press("Escape")
        await page.keyboard.press("4")
        await page.wait_for_url("/ui/hosts")
        await page.keyboard.type("/thumbs")
        await expect(page.locator("a.tile:not(.dim)")).to_have_count(2)


async def test_a_page_that_hears_nothing_says_so_and_goes_on_by_itself(tmp_path, chromium):
    async with (
        staged(tmp_path) as stage,
        Forwarder(stage.backend.settings.http_socket).listening() as port,
        browsing(chromium, port.address) as page,
    ):
        stage.show(troubled(now_ms()))
        await page.clock.install()
        await page.goto("/ui/")
        port.cut()
        await page.clock.run_for(7_000)
        await expect(page.get_by_role("heading", level=1)).to_contain_text("home has not answered")
        await expect(page.get_by_text("Roll back")).to_be_hidden()
        await expect(page.locator("#svc-shop_db")).to_be_visible()
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder, "not-connected.png"))
        stage.show(calm(now_ms()))
        # As if the page had come from a manager that is lost since.
        await page.eval_on_selector("footer [data-manager]", "name => name.textContent = 'lost'")
        port.cut(False)
        await page.clock.run_for(6_000)
        await expect(page.get_by_role("heading", level=1)).to_contain_text("All is well.")
        await expect(page.locator("footer")).to_contain_text("served by n1")


async def test_roles_see_their_buttons_and_users_text_stays_text(tmp_path, chromium):
    address, home = free_address(), troubled(now_ms())
    name = "shop_" + "a-long-name-" * 4 + "x"
    home.reject(home.service(name, MARKUP, "desk"), Reason.START_FAILED, MARKUP + "y" * 900, 9)
    home.service("plain", MARKUP, "desk")
    home.nodes["desk"] = evolve(home.nodes["desk"], labels={MARKUP: MARKUP}, message=MARKUP)
    async with (
        staged(tmp_path, listen=address) as stage,
        browsing(chromium, f"http://{address}", viewport=PHONE) as page,
    ):
        stage.show(home)
        stage.written = [MARKUP]
        for client, access, labels in (
            ("ben", Access(role=AccessRole.DEPLOY, stacks=("media",)), ["Roll back to 2.3.1"]),
            ("eve", Access(role=AccessRole.VIEW), []),
        ):
            await page.goto(await login_path(stage.manager, client, access))
            await page.wait_for_url("/ui/")
            assert labels == await page.locator("main button").all_inner_texts()
            await page.goto("/ui/stacks")
            assert bool(labels) == await page.get_by_role("link", name="Deploy").is_visible()
        for path in ("", f"services/{name}", "hosts/desk", "services/plain"):
            await page.goto(f"/ui/{path}")
            await expect(page.locator("main")).to_contain_text('<img src=x id=taken>"')
            assert 0 == await page.locator("#taken, main .act").count()
            assert PHONE["width"] == await page.evaluate("document.documentElement.scrollWidth")
        await expect(page.locator("#log samp")).to_have_text(MARKUP)
        await page.click("text=Log out")
        assert 401 == (await page.goto("/ui/")).status


async def test_a_real_cluster_shows_logs_curves_a_lost_host_and_no_majority(tmp_path, chromium):
    talks = "while :; do echo hello $((i += 1)); sleep 0.2; done"
    with dev_cluster(tmp_path) as dev:
        dev.deploy(process_service(replicas=3, command_=talks))
        pids = {name: row["pid"] for name, row in dev.nodes().items()}
        socket = next(dev.directory.glob("n1/**/docker.sock"))
        async with browsing(chromium, socket) as page:
            answer = page.get_by_role("heading", level=1)
            await page.goto("/ui/services/t_web")
            await expect(answer).to_have_text("t_web is well. All 3 replicas serve.")
            for replica in "123":
                await expect(page.locator("#log")).to_contain_text(re.compile(rf"{replica}hello"))
            await expect(page.locator("#curves")).to_contain_text(re.compile(r"cores.*iB", re.S))
            last = await page.locator("#log div").last.text_content()
            await expect(page.locator("#log div").last).not_to_have_text(last)

            await page.goto("/ui/hosts")
            os.kill(pids["n3"], signal.SIGKILL)
            await expect(answer).to_contain_text("Node n3 is down")
            await expect(page.locator(".host.down .tile")).to_contain_text("→ n")
            os.kill(pids["n2"], signal.SIGKILL)
            await expect(answer).to_contain_text("There is no majority")
