"""What all pages share: the content policy, buttons, and pieces that replace elements."""

import pytest

from meshswarm.api.dashboard.buttons import node_button, service_button
from meshswarm.api.dashboard.rendering import POLICY, TEMPLATES
from meshswarm.api.dashboard.stream import pieces_event
from meshswarm.model.access import Access, AccessRole
from tests.support.browser import browsing
from tests.support.clusters_shown import calm
from tests.support.http_api import on_socket, serving
from tests.support.managers import managers
from tests.support.stage import staged

ADMIN = Access()
SHOP_ONLY = Access(role=AccessRole.DEPLOY, stacks=("shop",))


def drawn(button, access=ADMIN):
    return str(TEMPLATES.get_template("parts.html").module.button(button, access))


@pytest.mark.parametrize(
    ("button", "access", "is_drawn"),
    [
        (service_button("pause", "Pause", "shop_web", "shop"), SHOP_ONLY, True),
        (service_button("pause", "Pause", "blog_web", "blog"), SHOP_ONLY, False),
        (service_button("pause", "Pause", "web", None), SHOP_ONLY, False),
        (service_button("pause", "Pause", "web", None), Access(role=AccessRole.VIEW), False),
        (node_button("drain", "Drain", "n1"), Access(role=AccessRole.DEPLOY), False),
        (node_button("drain", "Drain", "n1"), ADMIN, True),
    ],
)
def test_a_button_is_left_out_for_clients_that_may_not_use_it(button, access, is_drawn):
    assert is_drawn == bool(drawn(button, access))


def test_no_text_begins_another_event():
    assert b'event: pieces\ndata: "a\\n\\nevent: b\\r"\n\n' == pieces_event(["a\n\nevent: b\r"])


async def test_pages_and_files_carry_the_content_policy(tmp_path):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        for path in ("/ui/", "/ui/static/dashboard.js"):
            answer = await http.get(path)
            assert (200, POLICY) == (answer.status_code, answer.headers["content-security-policy"])


@pytest.mark.browser
async def test_a_button_shows_its_command_asks_and_posts_its_fields(tmp_path, chromium):
    async with (
        staged(tmp_path) as stage,
        browsing(chromium, stage.backend.settings.http_socket) as page,
    ):
        stage.show(calm())
        await page.route(
            "/ui/do/*", lambda route: route.fulfill(status=409, json={"message": "<no>"})
        )
        await page.goto("/ui/services/shop_db")
        await page.get_by_role("button", name="Scale").hover()
        assert "meshswarm service scale shop_db=1" == await page.inner_text("#command")
        await page.get_by_role("button", name="Scale").click()
        await page.get_by_role("spinbutton", name="How many replicas").fill("5")
        assert "meshswarm service scale shop_db=5" == await page.inner_text("#sure pre")
        async with page.expect_request("/ui/do/service-scale") as posted:
            await page.keyboard.press("Enter")
        assert "service=shop_db&replicas=5" == (await posted.value).post_data
        await page.get_by_text("<no>").wait_for()
