"""The floating address: who takes part, keepalived's file, refusals, and the leader's command."""

import asyncio
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.agent.network import programs
from meshswarm.agent.runtimes import procfs
from meshswarm.features.entry.agent.address import AddressKeeper
from meshswarm.features.entry.agent.keepalived import shell
from meshswarm.features.entry.decide.address import after_call, next_move
from meshswarm.features.entry.decide.keepalived import Duty, configuration, devices_in, duty_of
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY, AddressFacts, AddressMove, EntrySettings
from meshswarm.model.node import Availability, NodeDescription, NodeState
from meshswarm.network.routes import routes_of
from meshswarm.store.commands import SetNodeState, UpdateNode
from meshswarm.store.topics.entry import ConfigureEntry, PutAddressMove
from meshswarm.store.view import View
from tests.cli.test_entry import User
from tests.support.fake_cluster import FakeClient, then
from tests.support.patience import PATIENCE_S
from tests.support.wired import PLAIN, wired

ADDRESS = "203.0.113.100"
N1, N2, N3 = (NodeId(f"idn{number}") for number in (1, 2, 3))
DUTY = Duty(address=ADDRESS, source="192.0.2.1", peers=("192.0.2.2",))
DEVICES = {"192.0.2.1/24": "eth0", "203.0.113.1/24": "eth1", "2001:db8::1/64": "eth1"}


def reporting(view: View, node_id: NodeId, **facts) -> View:
    node = view.nodes[node_id]
    floating = evolve(node.description.floating or AddressFacts(), **facts)
    node = evolve(node, description=evolve(node.description, floating=floating))
    return evolve(view, nodes=view.nodes.set(node_id, node))


def cluster(**settings: str) -> View:
    """Three nodes on a private network. The first two are on a public one too."""
    view = wired(*(evolve(PLAIN, address=f"192.0.2.{number}") for number in (1, 2, 3)))
    for number, node_id in enumerate((N1, N2, N3), 1):
        public = (f"203.0.113.{number}/24", f"2001:db8::{number}/64") if number < 3 else ()
        view = reporting(view, node_id, interfaces=(f"192.0.2.{number}/24", *public))
    return then(view, ConfigureEntry(settings=EntrySettings(**settings))) if settings else view


def drained(view: View, node_id: NodeId) -> View:
    return then(view, UpdateNode(node_id=node_id, availability=Availability.DRAIN))


def in_state(view: View, node_id: NodeId, state: NodeState) -> View:
    return then(view, SetNodeState(node_id=node_id, state=state, message=""))


@pytest.fixture
def user(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> User:
    made = User(tmp_path, capsys)
    made.client = FakeClient(cluster())
    return made


# --- keepalived -----------------------------------------------------------------------------------


@pytest.mark.parametrize("address", [ADDRESS, "2001:db8::100"])
def test_only_nodes_in_the_network_of_the_address_take_part(address: str) -> None:
    routes = routes_of(cluster(address=address))
    assert evolve(DUTY, address=address) == duty_of(routes, N1)
    assert duty_of(routes, N3) is None
    assert duty_of(routes_of(cluster(email="a@b.test")), N1) is None


def test_a_node_that_is_drained_or_down_stays_a_peer() -> None:
    routes = routes_of(in_state(drained(cluster(address=ADDRESS), N1), N2, NodeState.DOWN))
    assert evolve(DUTY, is_drained=True) == duty_of(routes, N1)


def test_with_a_command_all_nodes_judge_themselves_and_none_runs_keepalived() -> None:
    duty = duty_of(routes_of(cluster(address=ADDRESS, address_command="/x")), N3)
    assert Duty(source="192.0.2.3", peers=("192.0.2.1", "192.0.2.2")) == duty


def test_adverts_use_the_cluster_s_network_and_the_address_its_own() -> None:
    words = " ".join(configuration(DUTY, "c", DEVICES).split())
    assert "interface eth0 " in words
    assert "unicast_src_ip 192.0.2.1 check_unicast_src unicast_peer { 192.0.2.2 }" in words
    assert f"virtual_ipaddress {{ {ADDRESS}/32 dev eth1 no_track }}" in words
    assert "track_interface { eth1 }" in words
    assert "unicast" not in configuration(evolve(DUTY, peers=()), "c", DEVICES)


def test_no_folder_of_the_check_s_shell_is_a_link() -> None:
    (named,) = re.findall(r'script "(\S+)', configuration(DUTY, "c", DEVICES, shell()))
    assert [] == [folder for folder in Path(named).parents if folder.is_symlink()]
    assert Path(named).samefile("/bin/sh")


def test_adverts_name_a_stand_in_for_an_ipv6_address() -> None:
    words = " ".join(configuration(evolve(DUTY, address="2001:db8::100"), "c", DEVICES).split())
    assert "virtual_ipaddress { 127.0.112.1/32 dev lo }" in words
    others = "2001:db8::100/128 dev eth1 no_track 2001:db8::100/128 dev lo"
    assert f"virtual_ipaddress_excluded {{ {others} }}" in words


def test_the_router_id_is_valid_and_follows_from_the_cluster() -> None:
    texts = [configuration(DUTY, f"c{number}", DEVICES) for number in range(2_000)]
    ids = {int(text.partition("virtual_router_id")[2].split()[0]) for text in texts}
    assert set(range(1, 256)) == ids


@pytest.mark.parametrize(
    ("duty", "devices"),
    [
        (evolve(DUTY, address="2001:db8::100%a\n}"), DEVICES),
        (evolve(DUTY, peers=("192.0.2.2 }",)), DEVICES),
        (DUTY, DEVICES | {"203.0.113.1/24": "a{b"}),
        (DUTY, {"192.0.2.1/24": "eth0"}),
    ],
)
def test_no_text_becomes_syntax(duty: Duty, devices: dict[str, str]) -> None:
    with pytest.raises(ValueError, match=r"address|digits|device"):
        configuration(duty, "c", devices)


def test_a_host_reports_only_its_own_lasting_addresses() -> None:
    def device(name: str, local: str, prefixlen: int, **more: object) -> dict:
        info = {"local": local, "prefixlen": prefixlen, "scope": "global"} | more
        return {"ifname": name, "addr_info": [info]}

    listing = [
        device("lo", "127.0.0.1", 8, scope="host"),
        device("eth0", "192.0.2.1", 24),
        device("eth0", ADDRESS, 32),
        device("eth0", "2001:db8::abcd", 64, temporary=True),
        device("docker0", "172.17.0.1", 16),
        device("msbr1", "10.208.16.4", 20),
    ]
    assert {"192.0.2.1/24": "eth0"} == devices_in(listing, ADDRESS)


async def test_a_node_without_keepalived_names_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    infos = [
        {"local": address, "prefixlen": 24, "scope": "global"}
        for address in ("192.0.2.1", "203.0.113.1")
    ]
    monkeypatch.setattr(programs, "listed", lambda *_: [{"ifname": "eth0", "addr_info": infos}])
    monkeypatch.setattr(programs, "find", lambda _: None)
    has_news, me = asyncio.Event(), SimpleNamespace(node_id=N1, cluster_id="c")
    keeper = AddressKeeper(me, tmp_path, (), has_news.set, lambda: None)
    await keeper.follow(routes_of(cluster(address=ADDRESS)))
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        work = group.create_task(keeper.run())
        await has_news.wait()
        work.cancel()
    facts = await keeper.described(NodeDescription())
    missing = "keepalived is not installed: `apt install keepalived`"
    assert (f"it cannot hold the floating address: {missing}",) == facts.wire.problems
    assert missing == facts.floating.obstacle
    assert (DUTY, procfs.boot_id()) == AddressKeeper(me, tmp_path, (), print, print)._loaded()


# --- the command line -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("address", "words"),
    [
        ("192.0.2.2", "an address of n2 itself"),
        ("203.0.113.1", "an address of n1 itself"),
        ("2001:DB8:0::2", "an address of n2 itself"),
        ("10.208.3.4", "overlay's range"),
        ("198.51.100.1", "add --address-command"),
        ("192.0.2.255", "not a host's address"),
        ("127.0.0.2", "not an address at which"),
        ("2001:db8::9%eth0", "not an address at which"),
        ("192.0.2.100/24", "does not appear to be"),
    ],
)
def test_an_address_that_cannot_float_is_refused(user: User, address: str, words: str) -> None:
    assert words in user.enable(f"--address={address}", fails=True)
    assert not user.client.view.http_entries


def test_a_command_allows_an_address_in_no_network(user: User) -> None:
    user.enable("--address=198.51.100.1", "--address-command=/opt/move")
    assert "add --address-command" in user.enable("--address-command=", fails=True)


def test_the_address_is_set_and_removed_apart_from_traefik(user: User) -> None:
    user.enable("--address-only", "--email=a@b.test", fails=True)
    user.run("entry", "enable", "--address-only", f"--address={ADDRESS}")
    assert ENTRY not in user.client.view.service_ids
    user.enable()
    user.run("entry", "disable", "-d")
    assert [ADDRESS] == [row["address"] for row in user.listed()["floating"]]
    user.enable()
    user.run("entry", "disable", "--address-only")
    assert (True, []) == (user.listed()["enabled"], user.listed()["floating"])


def test_ls_names_the_holder_and_what_keeps_others_from_it(user: User) -> None:
    view = reporting(cluster(address=ADDRESS), N1, held=ADDRESS)
    user.client = FakeClient(reporting(view, N2, obstacle="its engine does not answer"))
    (row,) = user.listed()["floating"]
    assert (["n1"], []) == (row["holders"], row["spares"])
    assert "n2: its engine does not answer" == row["message"]
    user.client = FakeClient(reporting(view, N2, held=ADDRESS))
    assert "let VRRP" in user.listed()["floating"][0]["message"]


# --- the address command --------------------------------------------------------------------------


def held_by(node_id: NodeId) -> View:
    view = cluster(address_command="/x")
    move = after_call(AddressMove(target=node_id), "", 0)
    return then(view, PutAddressMove(move=move, version=view.http_entries[ENTRY].version))


def move_in(view: View) -> AddressMove | None:
    return next_move(view, view.http_entries[ENTRY])


def test_the_holder_stays_until_it_cannot_serve() -> None:
    view = held_by(N2)
    for same in (view, in_state(view, N2, NodeState.SUSPECT)):
        assert view.http_entries[ENTRY].move == move_in(same)
    unhealthy = reporting(view, N2, obstacle="its engine does not answer")
    for unfit in (unhealthy, drained(view, N2), in_state(view, N2, NodeState.DOWN)):
        assert AddressMove(target=N1, holder=N2) == move_in(unfit)


def test_an_unfit_node_holds_the_address_only_if_no_node_is_fit() -> None:
    view = drained(drained(drained(held_by(N2), N1), N2), N3)
    assert view.http_entries[ENTRY].move == move_in(view)
    assert AddressMove(target=N1, holder=N2) == move_in(in_state(view, N2, NodeState.DOWN))


def test_the_pause_after_failures_doubles_up_to_a_minute() -> None:
    move, pauses = AddressMove(target=N1), []
    for _ in range(8):
        move = after_call(move, "no", 0)
        pauses.append(move.next_try_ms // 1_000)
    assert [1, 2, 4, 8, 16, 32, 60, 60] == pauses


def test_only_another_address_or_command_forgets_the_holder() -> None:
    def move_after(**settings: str) -> AddressMove | None:
        command = ConfigureEntry(settings=EntrySettings(**settings))
        return then(held_by(N2), command).http_entries[ENTRY].move

    assert move_after(address_command="/x", email="a@b.test") is not None
    assert move_after(address_command="/y") is None


FAKE_HCLOUD = """#!/bin/sh
ips='[{"id": 4, "ip": "2001:db8::/64"}, {"id": 7, "ip": "203.0.113.100"}]'
[ "$2" = list ] && echo "$ips" && exit
[ "$4" = n1 ] || { echo "Server not found: $4" >&2; exit 1; }
echo "$@" > "$0.called"
"""


def test_the_example_assigns_the_floating_ip_with_the_address(tmp_path: Path) -> None:
    (fake := tmp_path / "hcloud").write_text(FAKE_HCLOUD)
    fake.chmod(0o755)

    def errors_of(address: str, node: str) -> str:
        return subprocess.run(
            [sys.executable, Path(__file__).parents[3] / "config" / "address-hcloud.py", "assign"],
            input=json.dumps({"address": address, "node": node}),
            env=os.environ | {"PATH": str(tmp_path)},  # so that the real tool is never found
            capture_output=True,
            text=True,
            check=False,
        ).stderr

    assert "" == errors_of(ADDRESS, "n1")
    assert "floating-ip assign 7 n1\n" == (tmp_path / "hcloud.called").read_text()
    assert "Server not found: n9\n" == errors_of("2001:db8::1", "n9")
    assert "the project has no floating IP 192.0.2.9\n" == errors_of("192.0.2.9", "n1")
