"""The tutorial's own commands and files on three empty servers, and what users do next.

Only what needs the internet is replaced: the domain, the bucket and the authority. The test does by
itself what the page asks for in prose: it sets DNS, waits, and pulls the plug. The tests of this
file build on each other.
"""

import logging
import os
import pty
import re
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest
from attrs import Factory, define

from meshswarm.cli.manual import read_pages
from tests.support.dev import eventually
from tests.support.http_entry import Authority, authority, connected, get, load
from tests.support.servers import all_ready, database_node, has_whole_copy, reporting
from tools.rig import s3
from tools.rig.rig import SUBNET
from tools.rig.servers import disks
from tools.rig.servers.kept import RELEASES
from tools.rig.servers.server import LAPTOP
from tools.rig.servers.site import Site, raised

pytestmark = [pytest.mark.servers, pytest.mark.engines, pytest.mark.traefik]

log = logging.getLogger(__name__)

NAMES = tuple(RELEASES)
DOMAIN, FLOATING = "shop.test", f"{SUBNET}.100"
BLOCK = re.compile(r"(?:Save this as `(\S+)`:\n\n)?^```\w*\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def sections(topic: str) -> dict[str, list[tuple[str, str]]]:
    """Return a page's blocks by heading: each has its file's name, or "" if it has commands."""
    _, *parts = re.split(r"^###? (?:\d+\. )?(.*)$", read_pages()[topic], flags=re.MULTILINE)
    return dict(zip(parts[::2], map(BLOCK.findall, parts[1::2]), strict=True))


@define
class Reader:
    """Somebody who follows the manual on the laptop, and answers its questions with yes."""

    site: Site
    pebble: Authority
    replaced: dict[str, str]
    folder: Path
    followed: list[str] = Factory(list)
    saved_rows: list[str] = Factory(list)
    """The visits that the backup has."""
    first_certificate: bytes | None = None

    def follow(self, heading: str, topic: str = "tutorial") -> str:
        """Save the files of a section and run its commands. Return all that they print."""
        self.followed.append(heading)
        output = ""
        for file, block in sections(topic)[heading]:
            text = block
            for old, new in self.replaced.items():
                text = text.replace(old, new)
            assert "example." not in text, "an address is not replaced"
            if file:
                (self.folder / file).write_text(text)
            else:
                output += self._shell(text)
        return output

    def _shell(self, commands: str) -> str:
        keyboard, terminal = pty.openpty()
        with os.fdopen(keyboard, "wb", buffering=0) as keys, os.fdopen(terminal, "rb") as typed:
            keys.write(b"y\n")
            done = subprocess.run(
                ["bash", "-evc", f"{commands}pwd"],
                cwd=self.folder,
                env=self.site.variables,
                stdin=typed,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
        sys.stderr.write(done.stdout)
        assert 0 == done.returncode, commands
        output, _, folder = done.stdout.rstrip().rpartition("\n")
        self.folder = Path(folder)
        return output

    def resolve(self, *names: str) -> None:
        """Let curl try these servers for the domain in this order, and trust the authority."""
        (root,) = self.pebble.trust.get_ca_certs(binary_form=True)
        (roots := self.site.home / "root.pem").write_text(ssl.DER_cert_to_PEM_cert(root))
        addresses = ",".join(self.site[name].address for name in names)
        settings = f'resolve "{DOMAIN}:443:{addresses}"\ncacert {roots}\nno-progress-meter\n'
        (self.site.home / ".curlrc").write_text(settings)

    def certificate(self, name: str) -> bytes | None:
        """Return the domain's certificate on this server, or None if it has no valid one."""
        address = (self.site[name].address, 443)
        with suppress(OSError), closing(connected(address, DOMAIN, self.pebble.trust, 5)) as made:
            return made.sock.getpeercert(binary_form=True)
        return None

    def rows(self) -> list[str]:
        """Return the times of all visits, or none while the database does not answer."""
        psql = ("psql", "-U", "postgres", "-Atc", "table visits order by 1")
        return self.site.try_("exec", "shop_db", "--", *psql).stdout.splitlines()

    def holders(self) -> list[str]:
        """Return the servers whose kernels have the floating address."""
        return [one for one in NAMES if f" {FLOATING}/" in self.site.rig.run(one, "ip", "address")]


@pytest.fixture(scope="module")
def first_reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    assert s3.install() is None
    with (
        raised(**{name: disks.fresh(release) for name, release in RELEASES.items()}) as site,
        s3.server(site.rig.address(LAPTOP)) as storage,
        authority(tmp_path_factory.mktemp("pebble"), site.rig.address(LAPTOP), 80) as pebble,
    ):
        replaced = {
            "shop.example.org": DOMAIN,
            "10.0.0.100": FLOATING,
            "s3:https://s3.example.com/shop": storage.repository("shop"),
            **{f"{name}=...": f"{name}={value}" for name, value in storage.login.items()},
            "entry enable\n": f"entry enable {' '.join(pebble.options)}\n",
        }
        yield Reader(site, pebble, replaced, site.home)


@pytest.fixture
def reader(first_reader: Reader) -> Iterator[Reader]:
    with reporting(first_reader.site):
        yield first_reader


def test_three_empty_servers_become_a_cluster(reader: Reader) -> None:
    created = reader.follow("Create the cluster")
    assert ["ready"] * 3 == [one["state"] for one in reader.site.rows("node", "ls")]
    assert 3 == created.count("install the package docker.io\n  ")


def test_the_app_is_built_and_answers_over_https(reader: Reader) -> None:
    reader.follow("Write the app")
    reader.follow("Point the domain at the cluster")
    for name in NAMES:
        reader.pebble.point(DOMAIN, reader.site[name].address)
    reader.resolve(*NAMES)
    reader.follow("Deploy")
    eventually(lambda: all(map(reader.certificate, NAMES)))
    (reader.first_certificate,) = set(map(reader.certificate, NAMES))
    visit = reader.follow("Visit the app")
    assert all(words in visit for words in ("Visit number 1\n", '"GET / HTTP', "(1 row)"))


def test_the_backup_passes_its_drill(reader: Reader) -> None:
    reader.saved_rows = reader.rows()
    assert 1 == len(reader.saved_rows)
    assert "whole" in reader.follow("Back it up")


def test_the_database_survives_a_power_cut(reader: Reader) -> None:
    site = reader.site
    lost = database_node(site, "shop_db")
    reader.replaced["--kill a"] = f"--kill {lost}"
    eventually(partial(has_whole_copy, site))
    assert "shop_db" in reader.follow("Check the standby")
    site[lost].cut_power()
    reader.resolve(lost, *(name for name in NAMES if name != lost))
    eventually(lambda: reader.saved_rows == reader.rows())
    after = reader.follow("Pull the plug")
    assert all(words in after for words in ("Visit number 2\n", " down ", f"over from {lost}"))
    assert [name for name, blocks in sections("tutorial").items() if blocks] == reader.followed

    successor = database_node(site, "shop_db")
    site.boot(lost)
    eventually(partial(all_ready, site))
    eventually(lambda: reader.first_certificate == reader.certificate(lost))
    assert (successor, 2) == (database_node(site, "shop_db"), len(reader.rows()))


def test_the_floating_address_leaves_a_drained_holder_on_debian_13(reader: Reader) -> None:
    site = reader.site
    reader.follow("One address that survives a host", "domains")

    def is_settled() -> bool:
        (row,) = site.rows("entry", "ls")["floating"]
        return (reader.holders(), 2) == (row["holders"], len(row["spares"]))

    for _ in range(2):  # only one server has Debian 12
        eventually(is_settled)
        eventually(partial(has_whole_copy, site))
        (holder,) = reader.holders()
        site.meshswarm("node", "drain", holder)
        eventually(lambda: reader.holders() not in ([], [holder]))  # noqa: B023 - it is used now
        site.meshswarm("node", "activate", holder)
        if RELEASES[holder] == 13:
            break
    eventually(is_settled)
    assert 200 == get((FLOATING, 443), DOMAIN, tls=reader.pebble.trust).status


def test_a_reboot_of_the_databases_server_loses_no_visit(reader: Reader) -> None:
    site = reader.site
    eventually(partial(has_whole_copy, site))
    going, before = database_node(site, "shop_db"), len(reader.rows())
    visit = partial(get, (FLOATING, 443), DOMAIN, tls=reader.pebble.trust, timeout_s=5)
    with load(visit) as answers:
        eventually(lambda: len(answers) > 10)
        site[going].reboot()
        eventually(partial(all_ready, site))
        seen = len(answers)
        eventually(lambda: [one.status for one in answers[seen:][-10:]] == [200] * 10)
    numbers = [int(one.body.split()[-1]) for one in answers if one.status == 200]
    log.info("visits: answered=%d failed=%d", len(numbers), len(answers) - len(numbers))
    assert (before + 1, sorted(set(numbers))) == (numbers[0], numbers), "a number came twice"
    assert numbers[-1] == len(reader.rows())
    assert going != database_node(site, "shop_db")
    eventually(partial(has_whole_copy, site))
    assert "" == site[going].run("systemctl --failed --no-legend")


def test_the_backup_brings_everything_back_on_new_servers(reader: Reader) -> None:
    site = reader.site
    rows = reader.rows()
    site.meshswarm("backup", "drill")  # like each restore, it first sends the newest WAL
    site.replace(**{name: disks.with_docker(release) for name, release in RELEASES.items()})
    reader.follow("All hosts are lost", "restore")
    assert rows == reader.rows()
    eventually(lambda: all(map(reader.certificate, NAMES)))
    assert f"Visit number {len(rows) + 1}\n" in reader.follow("Visit the app")
    eventually(partial(has_whole_copy, site))
    certificates = set(map(reader.certificate, NAMES))
    assert ({reader.first_certificate}, 1) == (certificates, reader.pebble.issued)
