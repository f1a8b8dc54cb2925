"""Real packets decide the trial of the overlay, on hosts without an engine or a service."""

import json
import os
import shutil
import sys
from collections.abc import Iterator
from functools import partial

import pytest

from meshswarm.actions.hosts import overlay_trial
from meshswarm.cli.contexts.connection import ask, connect
from meshswarm.cli.terminal.options import Options
from meshswarm.contexts.new_cluster import NewNode, write_cluster
from meshswarm.model.service import RuntimeKind
from meshswarm.network.devices import WIRE
from meshswarm.reports.overlay import Overlay
from tests.support.dev import Dev, eventually
from tests.support.firewalls import LIKE_ORACLE, manual_lines
from tests.support.patience import PATIENCE_S
from tools.rig.rig import Rig, raised

pytestmark = pytest.mark.chaos

NAMES = ("a", "b", "c")

NARROW = """table ip path {{
chain narrow {{
type filter hook prerouting priority -500;
ip saddr {source} ip length > 1499 drop
}}
}}
"""
"""Loses only packets of the very largest size."""


NO_WIREGUARD = """#!/bin/sh
case "$*" in *"type wireguard"*) echo 'Error: Unknown device type.' >&2; exit 2;; esac
exec {ip} "$@"
"""
"""The program `ip` of a host whose kernel lacks WireGuard."""


@pytest.fixture
def rig(request, monkeypatch, tmp_path) -> Iterator[Rig]:
    """Hosts that have turned WireGuard off; with a subnet as the parameter, hosts that lack it."""
    plain = os.environ | {"MESHSWARM_NETWORK_WIREGUARD": "false"}
    if subnet := getattr(request, "param", None):
        monkeypatch.setattr("tools.rig.rig.SUBNET", subnet)
        (tmp_path / "ip").write_text(NO_WIREGUARD.format(ip=shutil.which("ip")))
        (tmp_path / "ip").chmod(0o755)
        plain = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with raised(*NAMES, "client") as rig, rig.entered("client"):
        folder = rig.scratch
        nodes = [
            NewNode(
                name=name,
                config=folder / f"{name}.toml",
                key=folder / f"{name}.key",
                address=f"{rig.address(name)}:4747" if name == "a" else "",
                data_dir=f"{name}.data",
                runtimes=(RuntimeKind.PROCESS,),
            )
            for name in NAMES
        ]
        write_cluster(nodes, name="t", client=folder / "client.toml", client_key=folder / "t.key")
        for node in nodes:
            start = [sys.executable, "-m", "meshswarm", "node", "start", f"--config={node.config}"]
            with (folder / f"{node.name}.log").open("ab") as log:
                rig.spawn(node.name, start, log, environment=plain)
        listed = ("node", "ls", "-o", "json")
        eventually(lambda: Dev(folder).try_(*listed).stdout.count('"plain text"') == len(NAMES))
        yield rig


def tried(rig: Rig) -> overlay_trial.OverlayResult:
    work = partial(overlay_trial.try_overlay, own=NAMES, with_others=False, timeout_s=PATIENCE_S)
    return ask(Options(connect=connect, context=rig.scratch / "client.toml"), work)


def hosts_with_devices(rig: Rig) -> list[str]:
    links = {name: json.loads(rig.run(name, "ip", "-json", "link")) for name in NAMES}
    return [name for name in NAMES if WIRE in (link["ifname"] for link in links[name])]


def test_a_port_that_is_closed_between_two_workers_is_found_until_it_is_opened(rig, monkeypatch):
    monkeypatch.setattr(overlay_trial, "ROUNDS", 4)
    assert [] == hosts_with_devices(rig)
    rig.drop("b", "c")
    ends = f"b ({rig.address('b')}) and c ({rig.address('c')})"
    assert [f"no ping is answered between {ends} on UDP 4747 (VXLAN)"] == tried(rig).failures

    rig.let_pass("b", "c")
    assert "The overlay works between a, b and c, but is not encrypted." == tried(rig).summary
    eventually(lambda: not hosts_with_devices(rig))


def test_a_path_that_loses_large_packets_is_found_until_the_mtu_is_lowered(rig, monkeypatch):
    monkeypatch.setattr(overlay_trial, "ROUNDS", 4)
    rig.run("c", "nft", NARROW.format(source=rig.address("b")))
    ends = f"b ({rig.address('b')}) and c ({rig.address('c')})"
    found = tried(rig)
    assert [f"small pings are answered between {ends}, but large ones are lost"] == found.failures

    rig.run("c", *found.advice.split("`")[1].split())
    eventually(lambda: tried(rig).summary)


def test_the_lines_of_the_manual_open_the_rules_of_oracles_images(rig, monkeypatch):
    monkeypatch.setattr(overlay_trial, "ROUNDS", 4)
    for name in "bc":
        rig.run(name, "sh", "-ec", LIKE_ORACLE)
    assert ["no ping is answered"] * 3 == [failure[:19] for failure in tried(rig).failures]

    for name in "bc":
        rig.run(name, "sh", "-ec", manual_lines(rig.address(name), "iptables -I"))
    assert "The overlay works between a, b and c, but is not encrypted." == tried(rig).summary


@pytest.mark.parametrize("rig", ["44.0.0"], indirect=True)  # only inside the rig's namespaces
def test_no_plain_packet_passes_between_public_addresses(rig, monkeypatch):
    monkeypatch.setattr(overlay_trial, "ROUNDS", 4)
    assert [True] * 3 == ["so it is refused" in failure for failure in tried(rig).failures]
    assert "node b cannot encrypt its traffic" in Dev(rig.scratch).try_("status").stdout

    monkeypatch.setattr(Overlay, "refusal", lambda *_: "")  # the trial then goes by its pings
    assert ["no ping is answered"] * 3 == [failure[:19] for failure in tried(rig).failures]
