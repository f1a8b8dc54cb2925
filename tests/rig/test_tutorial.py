"""The tutorial's own commands and files on three empty servers, and then a restore on new ones.

Only what needs the internet is replaced: addresses, images, the package index and the authority.
The test does by itself what the page asks for in prose: it sets DNS, waits, and pulls the plug.
"""

import json
import os
import re
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from attrs import define

from meshswarm.cli.manual import read_pages
from tests.support import python_image
from tests.support.dev import eventually
from tests.support.http_entry import TRAEFIK, Authority, authority, connected, put_traefik
from tests.support.ssh_hosts import LAPTOP, Servers, fetch_wheels, servers
from tools.rig import postgres, s3
from tools.rig.engine import SUITE_VARIABLE

pytestmark = [
    pytest.mark.long,
    pytest.mark.engines,
    pytest.mark.traefik,
    pytest.mark.skipif(SUITE_VARIABLE in os.environ, reason="sshd and wheels take a network"),
]

NAMES = ("a", "b", "c")
DOMAIN = "shop.test"
BLOCK = re.compile(r"(?:Save this as `(\S+)`:\n\n)?^```\w*\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def sections(topic: str) -> dict[str, list[tuple[str, str]]]:
    """Return a page's blocks by heading: each has its file's name, or "" if it has commands."""
    _, *parts = re.split(r"^## (?:\d+\. )?(.*)$", read_pages()[topic], flags=re.MULTILINE)
    return dict(zip(parts[::2], map(BLOCK.findall, parts[1::2]), strict=True))


@define
class Reader:
    """Somebody who follows the manual on the laptop."""

    hosts: Servers
    pebble: Authority
    replaced: dict[str, str]
    folder: Path
    followed: list[str]

    def follow(self, heading: str, topic: str = "tutorial") -> str:
        """Save the files of a section and run its commands. Return their standard output."""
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
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {"PATH": path, "CURL_HOME": str(self.hosts.laptop), "no_proxy": "*"}
        done = subprocess.run(
            ["bash", "-evc", f"{commands}pwd"],
            cwd=self.folder,
            env=self.hosts.environment() | own,
            input="",
            stdout=subprocess.PIPE,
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
        (roots := self.hosts.laptop / "root.pem").write_text(ssl.DER_cert_to_PEM_cert(root))
        addresses = ",".join(map(self.hosts.rig.address, names))
        settings = f'resolve "{DOMAIN}:443:{addresses}"\ncacert {roots}\nno-progress-meter\n'
        (self.hosts.laptop / ".curlrc").write_text(settings)

    def certificate(self, name: str) -> bytes | None:
        """Return the domain's certificate on this server, or None if it has no valid one."""
        address = (self.hosts.rig.address(name), 443)
        with suppress(OSError), closing(connected(address, DOMAIN, self.pebble.trust, 5)) as made:
            return made.sock.getpeercert(binary_form=True)
        return None

    def rows(self) -> list[str]:
        """Return the times of all visits, or none while the database does not answer."""
        psql = ("psql", "-U", "postgres", "-Atc", "table visits order by 1")
        return self.hosts.try_("exec", "shop_db", "--", *psql).stdout.splitlines()

    def listed(self, *command: str) -> list[dict]:
        return json.loads(self.hosts.run(*command, "-o", "json"))

    def database_node(self) -> str:
        (node,) = {one["node"] for one in self.listed("ps", "shop_db") if one["state"] == "running"}
        return node


def put_public_images(hosts: Servers) -> None:
    """Give the servers the images that real ones would pull."""
    postgres.put_image(*hosts.engines.values())
    put_traefik(hosts.laptop, *(one.url for one in hosts.engines.values()))


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    if obstacle := postgres.install() or s3.install():
        (pytest.fail if os.environ.get("CI") else pytest.skip)(obstacle)
    wheels, python = fetch_wheels(tmp_path / "for-hosts"), python_image.pack(tmp_path, "pg8000")
    with (
        servers(*NAMES, has_jump_host=False) as hosts,
        hosts.rig.entered(LAPTOP),
        s3.server(hosts.rig.address(LAPTOP)) as storage,
        authority(tmp_path, hosts.rig.address(LAPTOP), 80) as pebble,
    ):
        put_public_images(hosts)
        python_image.put_image(hosts.engines["a"], python)
        replaced = {
            "shop.example.org": DOMAIN,
            "s3:https://s3.example.com/shop": storage.repository("shop"),
            **{f"{name}=...": f"{name}={value}" for name, value in storage.login.items()},
            "postgres:17": postgres.IMAGE,
            "python:3.13-slim": python_image.IMAGE,
            "entry enable": f"entry enable --image={TRAEFIK} {' '.join(pebble.options)}",
            "root@c": f"root@c --ssh-config={hosts.ssh_config} --wheels={wheels} --yes",
        }
        yield Reader(hosts, pebble, replaced, hosts.laptop, [])


def test_the_tutorials_app_survives_a_power_cut_and_the_loss_of_all_servers(reader: Reader) -> None:
    hosts = reader.hosts
    assert 3 == reader.follow("Create the cluster").count(" ready ")
    reader.follow("Write the app")
    reader.follow("Point the domain at the cluster")
    for name in NAMES:
        reader.pebble.point(DOMAIN, hosts.rig.address(name))
    reader.resolve(*NAMES)
    reader.follow("Deploy")
    eventually(lambda: all(map(reader.certificate, NAMES)))
    (certificate,) = set(map(reader.certificate, NAMES))
    visit = reader.follow("Visit the app")
    assert all(words in visit for words in ("Visit number 1\n", '"GET / HTTP', "(1 row)"))
    (saved,) = reader.rows()
    assert "whole" in reader.follow("Back it up")

    lost = reader.database_node()
    reader.replaced["--kill a"] = f"--kill {lost}"
    eventually(lambda: "whole" in hosts.run("volume", "ls"))
    assert "shop_db" in reader.follow("Check the standby")
    hosts.rig.unplug(lost)
    hosts.engines[lost].crash()
    reader.resolve(lost, *(name for name in NAMES if name != lost))
    eventually(lambda: [saved] == reader.rows())
    after = reader.follow("Pull the plug")
    assert all(words in after for words in ("Visit number 2\n", " down ", f"over from {lost}"))
    successor = reader.database_node()
    hosts.rig.plug(lost)
    hosts.power_on(lost)
    eventually(lambda: ["ready"] * 3 == [one["state"] for one in reader.listed("node", "ls")])
    eventually(lambda: certificate == reader.certificate(lost))
    assert (successor, 2) == (reader.database_node(), len(reader.rows()))
    assert [name for name, blocks in sections("tutorial").items() if blocks] == reader.followed

    hosts.wipe()
    put_public_images(hosts)
    reader.follow("Restore on new hosts", "backup")
    assert [saved] == reader.rows()
    eventually(lambda: all(map(reader.certificate, NAMES)))
    assert "Visit number 2\n" in reader.follow("Visit the app")
    eventually(lambda: "whole" in hosts.run("volume", "ls"))
    assert ({certificate}, 1) == (set(map(reader.certificate, NAMES)), reader.pebble.issued)
