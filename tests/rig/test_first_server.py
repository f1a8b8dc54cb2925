"""The guide's first path: WordPress on one empty server, which gets two more and is then lost.

The test does by itself what the pages ask for in prose: it sets DNS, fills in the installer, waits,
and pulls the plug. The tests build on each other.
"""

from collections.abc import Iterator
from functools import partial

import pytest
from attrs import define, evolve

from meshswarm.features.vitals.decide.releases import ENOUGH
from tests.support.dev import eventually
from tests.support.guide import Reader
from tests.support.guide_site import domain_of, own_words, resolve
from tests.support.http_entry import Authority, authority, get
from tests.support.servers import all_ready, database_node, has_whole_copy, reporting
from tools.apps import images
from tools.apps.browser import Browser
from tools.apps.clients import WordPress
from tools.rig.servers import disks
from tools.rig.servers.kept import RELEASES
from tools.rig.servers.server import LAPTOP
from tools.rig.servers.site import Site, raised

pytestmark = [pytest.mark.servers, pytest.mark.engines, pytest.mark.traefik]

DOMAIN = domain_of("blog")


@define(kw_only=True)
class Blogger(Reader):
    """The blog's owner, who follows the guide on the laptop."""

    site: Site
    pebble: Authority

    def wordpress(self, name: str) -> WordPress:
        """Return a browser that reaches the blog through this server."""
        return WordPress(Browser(f"https://{DOMAIN}", self.site[name].address))

    def is_served_by(self, name: str) -> bool:
        """Return whether the server answers with a valid certificate, and without an error."""
        answer = get((self.site[name].address, 443), DOMAIN, tls=self.pebble.trust)
        return answer.status in (200, 302)

    def await_answers(self, name: str) -> None:
        """Visit until the blog works, and until `status` has forgotten the failed visits."""
        eventually(lambda: all(self.is_served_by(name) for _ in range(2 * ENOUGH)))

    def survives(self) -> bool:
        return [True] == [verdict["survives"] for verdict in self.site.rows("status")["verdicts"]]

    def tasks(self) -> set[str]:
        return {row["id"] for row in self.site.rows("ps", "blog") if row["state"] == "running"}


@pytest.fixture(scope="module")
def first_reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Blogger]:
    chosen = {name: evolve(disks.fresh(x), fits_in_memory=False) for name, x in RELEASES.items()}
    with (
        raised(images.stock(), **chosen) as site,
        authority(tmp_path_factory.mktemp("pebble"), site.rig.address(LAPTOP), 80) as pebble,
    ):
        yield Blogger(site.home, site.variables, own_words(pebble), site=site, pebble=pebble)


@pytest.fixture
def reader(first_reader: Blogger) -> Iterator[Blogger]:
    with reporting(first_reader.site):
        yield first_reader


def test_one_empty_server_runs_wordpress_with_https(reader: Blogger) -> None:
    reader.follow("servers", "Create the cluster")
    reader.follow("servers", "Serve HTTP and HTTPS")
    reader.pebble.point(DOMAIN, reader.site["a"].address)
    resolve(reader.site, reader.pebble, [DOMAIN], ["a"])
    reader.follow("servers", "Deploy WordPress")
    reader.await_answers("a")
    reader.follow("servers", "Visit it")
    reader.wordpress("a").install()
    assert not reader.survives()


def test_a_second_server_and_a_witness_protect_it_without_a_restart(reader: Blogger) -> None:
    tasks = reader.tasks()
    reader.follow("grow", "Add a second server")
    assert not reader.survives()
    reader.follow("grow", "A witness")
    eventually(reader.survives)
    assert tasks == reader.tasks()


def test_a_third_server_protects_it_in_place_of_the_witness(reader: Blogger) -> None:
    site, tasks = reader.site, reader.tasks()
    site["c"].run("meshswarm node leave && meshswarm uninstall --yes")
    site.meshswarm("node", "demote", "b")
    reader.follow("grow", "A third server")
    eventually(reader.survives)
    assert "3 of 3 nodes ready" in reader.follow("grow", "See the new verdict")
    assert tasks == reader.tasks()


def test_a_post_and_its_upload_outlive_the_first_server(reader: Blogger) -> None:
    site, author = reader.site, reader.wordpress("b")
    author.log_in()
    written = {item: item.content for item in author.write("visit-1")}
    eventually(partial(has_whole_copy, site))
    site["a"].cut_power()
    reader.await_answers("b")
    assert "2 of 3 nodes ready" in reader.follow("grow", "Pull the plug")
    assert written == author.read_back()

    successor = database_node(site, "blog_db")
    site.boot("a")
    eventually(lambda: all_ready(site) and reader.survives())
    reader.follow("grow", "Switch it on again")
    assert (successor, written) == (database_node(site, "blog_db"), author.read_back())
