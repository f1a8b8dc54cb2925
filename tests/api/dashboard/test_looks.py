"""The main pages in every state, in Chromium: their answers, and that they fit the screen.

The tests of the other pages call `check_fit`.
`python3 tools/run.py screenshots` sets $SCREENSHOTS, and gets a picture of each.
"""

import os
from pathlib import Path

import pytest
from attrs import evolve
from playwright.async_api import expect

from meshswarm.model.task import Reason, TaskState
from meshswarm.pacing.wall_clock import now_ms
from tests.support.browser import DESK, PHONE, browsing
from tests.support.clusters_shown import (
    LED,
    LOST,
    calm,
    empty,
    large,
    troubled,
    with_jobs,
    without_backup,
)
from tests.support.shop_shown import after_bad_release, after_power_cut, shop
from tests.support.stage import staged

pytestmark = pytest.mark.browser

RACKS = evolve(LED, leader="rack1-01", voters=tuple(f"rack1-0{n}" for n in range(1, 6)))

STATES = (
    (empty, LED, {"empty": ("/ui/", "Nothing runs here yet. 5 nodes are ready.")}),
    (
        calm,
        LED,
        {
            "calm": ("/ui/", "All is well. 14 services run on 5 nodes."),
            "calm-hosts": ("/ui/hosts", "All 5 nodes are up. They have 25 tasks."),
        },
    ),
    (without_backup, LED, {"no-backup": ("/ui/volumes", "Your data is at risk.")}),
    (calm, LOST, {"no-majority": ("/ui/", "There is no majority: 1 of 3 managers answers.")}),
    (
        troubled,
        LED,
        {
            "overview": ("/ui/", "13 of 14 services run."),
            "service": ("/ui/services/shop_web", "is on its way to another version. All 4"),
            "service-down": ("/ui/services/media_thumbs", "media_thumbs is down."),
            "hosts": ("/ui/hosts", "4 of 5 nodes are up."),
            "host": ("/ui/hosts/cellar", "cellar is well, and leads. It has 9 tasks."),
            "host-down": ("/ui/hosts/garage", "Its 5 tasks already run elsewhere."),
            "missing": ("/ui/services/gone", "There is no service gone."),
        },
    ),
    (
        with_jobs,
        LED,
        {
            "job-new": ("/ui/jobs/s_report", "s_report has not run yet. Its next run is at"),
            "job": ("/ui/jobs/s_backup", "Run 2 of job s_backup failed."),
        },
    ),
    (
        shop,
        LED,
        {
            "shop": ("/ui/", "All is well. 3 services run on 3 nodes."),
            "shop-data": ("/ui/volumes", "Your data is safe."),
            "shop-stack": ("/ui/stacks/shop", "shop is well. 2 of 2 services serve."),
        },
    ),
    (
        after_power_cut,
        LED,
        {
            "cut": ("/ui/", "Node garage is down"),
            "data": ("/ui/volumes", "Some writes may have been lost."),
            "cut-service": ("/ui/services/shop_db", "shop lost at most 12 s of writes"),
            "cut-stacks": ("/ui/stacks", "There is trouble in shop."),
        },
    ),
    (
        after_bad_release,
        LED,
        {
            "bad": ("/ui/", "The rollout of shop_web failed"),
            "bad-stack": ("/ui/stacks/shop", "The rollout of shop_web failed"),
            "bad-service": ("/ui/services/shop_web", "The rollout of shop_web failed"),
        },
    ),
    (
        large,
        RACKS,
        {
            "large": ("/ui/", "of 300 services run."),
            "large-hosts": ("/ui/hosts", "Node rack2-07 is down"),
        },
    ),
)

OVERFLOW = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
PAPER = "getComputedStyle(document.body).backgroundColor"
LOOKS = (
    ("", DESK, "light", "rgb(255, 255, 255)"),
    ("-dark", DESK, "dark", "rgb(18, 20, 22)"),
    ("-phone", PHONE, "light", "rgb(255, 255, 255)"),
    ("-manual", {"width": 1280, "height": 680}, "light", "rgb(255, 255, 255)"),
)


async def test_each_page_begins_with_its_answer_and_fits_desk_and_phone(tmp_path, chromium):
    folder = os.environ.get("SCREENSHOTS")
    async with (
        staged(tmp_path) as stage,
        browsing(chromium, stage.backend.settings.http_socket) as page,
    ):
        stage.written = ["GET /cart 200 11 ms", "GET /healthz 200 1 ms"]
        for sketch, quorum, pages in STATES:
            stage.show(sketch(now_ms()), quorum, rounds=60 if folder else 2)
            for name, (path, answer) in pages.items():
                await page.goto(path)
                await expect(page.locator("#head h1")).to_contain_text(answer)
                if name == "service":
                    await page.locator("#log div").first.wait_for()
                for look, size, scheme, paper in LOOKS if folder else LOOKS[1:3]:
                    await page.set_viewport_size(size)
                    await page.emulate_media(color_scheme=scheme)
                    assert [0, paper] == await page.evaluate(f"[{OVERFLOW}, {PAPER}]"), name + look
                    if folder:
                        file = Path(folder, f"{name}{look}.png")
                        await page.screenshot(path=file, full_page=look != "-manual")


CUT = """[...document.querySelectorAll('#head *, .why *, #events *')]
    .filter(one => getComputedStyle(one).webkitLineClamp != 'none'
        || one.clientWidth && one.scrollWidth > one.clientWidth + 1).length"""


async def test_the_broken_app_is_on_the_first_screen_and_its_reason_is_told_once(
    tmp_path, chromium
):
    reason = "there is no /etc/timezone on node cellar" + ", so bring it there" * 8
    home = after_power_cut(now_ms())
    web = home.rows["id-shop_web"]
    home.task(web, 2, "garage", TaskState.LOST, 60)
    home.reject(web, Reason.MOUNT_FAILED, reason, 9)
    for attempt in range(1, 4):
        fields = {"reason": Reason.MOUNT_FAILED, "message": reason, "attempt": attempt}
        home.task(web, 1, "cellar", TaskState.REJECTED, 9 - attempt, **fields)
    async with (
        staged(tmp_path) as stage,
        browsing(chromium, stage.backend.settings.http_socket) as page,
    ):
        stage.show(home)
        await page.goto("/ui/")
        for width, height in ((390, 664), (1280, 680)):
            await page.set_viewport_size({"width": width, "height": height})
            line = page.locator("#head .effect").first
            await expect(line).to_contain_text("shop_web is down")
            await expect(line).to_be_in_viewport(ratio=1)
            await expect(page.get_by_role("button", name="Try again")).to_be_in_viewport()
            assert 1 == (await page.inner_text("main")).count(reason[1:])
            assert [0, 0] == await page.evaluate(f"[{OVERFLOW}, {CUT}]")
        rejected = page.locator("#events li", has_text="shop_web.1 rejected on cellar")
        await expect(rejected).to_contain_text("times")
