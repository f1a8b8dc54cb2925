"""Real packets decide the trial of the overlay, on hosts without an engine or a service."""

import json
import os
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
from tests.support.dev import Dev, eventually
from tests.support.patience import PATIENCE_S
from tools.rig.rig import Rig, raised

pytestmark = pytest.mark.chaos

NAMES = ("a", "b", "c")


@pytest.fixture
def rig() -> Iterator[Rig]:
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
        plain = os.environ | {"MESHSWARM_NETWORK_WIREGUARD": "false"}
        for node in nodes:
            start = [sys.executable, "-m", "meshswarm", "node", "start", f"--config={node.config}"]
            with (folder / f"{node.name}.log").open("ab") as log:
                rig.spawn(node.name, start, log, environment=plain)
        listed = ("node", "ls", "-o", "json")
        eventually(lambda: Dev(folder).try_(*listed).stdout.count('"plain text"') == len(NAMES))
        yield rig


def tried(rig: Rig) -> overlay_trial.Verdict:
    work = partial(overlay_trial.try_overlay, own=NAMES, with_others=False, timeout_s=PATIENCE_S)
    return ask(Options(connect=connect, context=rig.scratch / "client.toml"), work)


def hosts_with_devices(rig: Rig) -> list[str]:
    links = {name: json.loads(rig.run(name, "ip", "-json", "link")) for name in NAMES}
    return [name for name in NAMES if WIRE in (one["ifname"] for one in links[name])]


def test_a_port_that_is_closed_between_two_workers_is_found_until_it_is_opened(rig, monkeypatch):
    monkeypatch.setattr(overlay_trial, "ROUNDS", 4)
    assert [] == hosts_with_devices(rig)
    rig.drop("b", "c")
    ends = f"b ({rig.address('b')}) and c ({rig.address('c')})"
    assert [f"no ping is answered between {ends} on UDP 4747 (VXLAN)"] == tried(rig).failures

    rig.let_pass("b", "c")
    assert "The overlay works between a, b and c, but is not encrypted." == tried(rig).summary
    eventually(lambda: not hosts_with_devices(rig))
