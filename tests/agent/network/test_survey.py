"""What a node says about a host that cannot join networks across hosts."""

import os
import platform
from contextlib import closing

import pytest

from meshswarm.agent.network import programs
from meshswarm.agent.network.settings import NetworkSettings
from meshswarm.agent.network.survey import Survey

OWN = "192.0.2.1"


def survey(folder, engine="", **settings):
    return closing(Survey(NetworkSettings(**settings), "n1", folder / "key", engine))


def wire(folder, addresses=(OWN,), **more):
    with survey(folder, **more) as one:
        return one.wire(addresses)


@pytest.mark.parametrize(
    ("addresses", "words"),
    [(["::1"], "over loopback"), (["2001:db8::1"], "need IPv4"), (["127.0.0.1", OWN], "need root")],
)
def test_the_obstacle_is_named(tmp_path, monkeypatch, addresses, words):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert words in wire(tmp_path, addresses).obstacle


@pytest.mark.parametrize("wireguard", [True, False])
def test_only_its_setting_lets_a_node_agree_to_plain_text(tmp_path, monkeypatch, wireguard):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert wireguard == wire(tmp_path, wireguard=wireguard).lacks_wireguard


def test_a_node_that_knows_no_other_host_yet_keeps_its_last_address(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert [OWN] * 3 == [wire(tmp_path, known).address for known in ([OWN], [], ["127.0.0.1"])]


@pytest.mark.chaos
def test_one_node_of_a_host_has_the_overlay(tmp_path):
    def both():
        with survey(tmp_path) as first:
            return first.wire([OWN]), wire(tmp_path)

    first, second = programs.inside(None, both)
    assert (True, 1390) == (first.is_usable, first.mtu)
    assert "run one node on each host" in second.obstacle


@pytest.mark.chaos
@pytest.mark.parametrize(
    ("system", "first"),
    [("debian", ""), ("ubuntu", f"`apt install linux-modules-extra-{os.uname().release}`, then ")],
)
def test_a_kernel_without_vxlan_is_named(tmp_path, monkeypatch, system, first):
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": system})
    (tmp_path / "ip").write_text("#!/bin/sh\necho 'Error: Unknown device type.' >&2; exit 2\n")
    (tmp_path / "ip").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    obstacle = programs.inside(None, lambda: wire(tmp_path)).obstacle
    assert f"its kernel has no VXLAN: {first}`modprobe vxlan`" == obstacle


@pytest.mark.chaos
@pytest.mark.parametrize("kind", ["vxlan", "wireguard"])
def test_a_trial_that_times_out_proves_nothing_and_is_repeated(tmp_path, monkeypatch, kind):
    run, is_busy = programs.run, [True]

    def on_busy_host(*words, **more):
        if kind in words and is_busy:
            raise OSError("`ip` did not end within 20 s")
        return "" if "trial" in words else run(*words, **more)

    def twice():
        with survey(tmp_path) as one:
            first = one.wire([OWN])
            is_busy.clear()
            return first, one.wire([OWN])

    monkeypatch.setattr(programs, "run", on_busy_host)
    first, second = programs.inside(None, twice)
    assert "its network cannot be examined: `ip` did not end within 20 s" == first.obstacle
    assert (False, True, 44) == (first.is_usable, second.is_usable, len(second.public_key))
