"""Controllers and the store give out no number or address twice, and keep none for nobody."""

from ipaddress import IPv4Address, IPv4Network

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.ids import NodeId
from meshswarm.model import network
from meshswarm.model.network import NetworkUse, Wire
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.service import Mode, ServiceSpec
from meshswarm.store.commands import LoseTask, PutService, RemoveService, SetNodeState
from meshswarm.store.feed import delta_of, follow
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.view import Table, View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.fake_cluster import running, then
from tests.support.wired import KEYED, PLAIN, ROOTLESS, member, rewired, settled, wired

OTHER_POOL = evolve(PLAIN, pool="172.20.0.0/16")

names = st.sampled_from(["a", "b", "c"])
specs = st.builds(
    lambda name, networks, replicas: member(name, *networks, replicas=replicas),
    names,
    st.lists(st.sampled_from("xy"), unique=True),
    st.integers(0, 3),
)
steps = specs | names | st.integers(0, 5) | st.sampled_from([PLAIN, ROOTLESS, OTHER_POOL])


def put(view: View, *wanted: ServiceSpec) -> View:
    return settled(then(view, *(PutService(spec=spec) for spec in wanted)))


def after_step(view: View, step: ServiceSpec | str | int | Wire) -> View:
    """Put a service, remove the named one, lose the task with this number, or rewire n2."""
    if isinstance(step, ServiceSpec):
        return then(view, PutService(spec=step))
    if isinstance(step, Wire):
        return rewired(view, "n2", step)
    if isinstance(step, str):
        service = view.service_named(step)
        return then(view, RemoveService(service_id=service.id)) if service else view
    live = sorted(task.id for task in view.tasks.values() if task.is_live and task.node_id)
    return then(view, LoseTask(task_id=live[step % len(live)], message="")) if live else view


def check(before: View, view: View) -> None:
    used = [pair for task in view.tasks.values() for pair in task.held_addresses.items()]
    assert set(used) == {(name, key) for name, held in view.addresses.items() for key in held}
    for row in view.networks.values():
        used += [(row.name, address) for address in row.services.values()]
        old = before.networks.get(row.name, row)
        assert old.subnet == row.subnet
        assert all(
            old.services.get(key, service) == service for key, service in row.services.items()
        )
    assert len(used) == len({address for _, address in used})
    assert all(
        IPv4Address(address) in IPv4Network(view.networks[name].subnet) for name, address in used
    )
    keys = [(Table.TASKS, key) for key in {*before.tasks, *view.tasks}]
    rows = [(Table.NETWORKS, key) for key in {*before.networks, *view.networks}]
    followed = follow(before, delta_of(view, [*keys, *rows], frozenset(Table)))
    assert (view.addresses, view.networks) == (followed.addresses, followed.networks)


@given(specs, st.lists(steps, max_size=8))
def test_no_address_is_given_twice_or_kept(
    first: ServiceSpec, later: list[ServiceSpec | str | int | Wire]
) -> None:
    view = wired(PLAIN, PLAIN)
    for step in (first, *later):
        before, view = view, running(after_step(view, step))
        check(before, view)
    assert view == decode_view(encode_view(view))
    view = settled(
        then(view, *(RemoveService(service_id=service_id) for service_id in view.services))
    )
    assert ({}, {}) == (dict(view.networks), dict(view.addresses))


def test_only_nodes_that_can_join_the_clusters_pool_have_numbers() -> None:
    view = wired(PLAIN, ROOTLESS, OTHER_POOL, KEYED)
    assert [1, 0, 0, 2] == [node.number for node in view.sorted_nodes()]
    view = put(view, member("a", "x", mode=Mode.GLOBAL))
    assert view.networks["x"].mtu == KEYED.mtu
    assert {"idn1", "idn4"} == {task.node_id for task in view.tasks.values() if task.addresses}
    assert running(rewired(view, "n1", OTHER_POOL)).nodes[NodeId("idn1")].number == 0


def test_nodes_that_come_and_go_do_not_use_up_the_numbers() -> None:
    view = wired(PLAIN)
    for name in (f"w{number}" for number in range(network.MAX_WIRED_NODES + 1)):
        view = running(rewired(view, name, PLAIN, role=NodeRole.WORKER))
        node = view.node_named(name)
        assert 2 == node.number
        down = SetNodeState(node_id=node.id, state=NodeState.DOWN, message="")
        view = then(view, down, ForgetNode(node_id=node.id))


def test_a_full_pool_leaves_further_networks_within_their_hosts() -> None:
    view = put(wired(evolve(PLAIN, pool="10.8.0.0/19")), member("a", "x", "y"))
    [task] = view.tasks.values()
    assert (["x"], ["x"], True) == (list(view.networks), list(task.addresses), task.is_healthy)


def test_a_full_network_gives_no_further_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshswarm.store.handlers.networks.MAX_ADDRESSED_TASKS", 3)
    monkeypatch.setattr(network, "MAX_ADDRESSED_SERVICES", 1)
    view = put(wired(PLAIN), member("a", "x", replicas=4), member("b", "x"))
    assert (5, 3) == (len(view.tasks), len(view.addresses["x"]))
    assert [False, True] == sorted(map(bool, view.networks["x"].services.values()))


def test_after_an_upgrade_a_network_spans_hosts_once_its_tasks_have_stopped() -> None:
    view = put(wired(Wire()), member("a", "x"))
    view = put(rewired(view, "n1", PLAIN), member("a", "x", replicas=2))
    assert not view.networks
    view = put(put(view, member("a", "x", replicas=0)), member("a", "x", replicas=2))
    assert len(view.addresses["x"]) == 2


@pytest.mark.parametrize(
    "use", [NetworkUse(name="x", external=True), NetworkUse(name="x", driver="macvlan")]
)
def test_a_network_of_the_hosts_gets_no_row(use: NetworkUse) -> None:
    assert not put(wired(PLAIN), member("a", use)).networks


def test_only_nodes_with_wireguard_take_part_in_an_encrypted_network() -> None:
    secret = NetworkUse(name="x", driver_options={"encrypted": ""})
    guest = member("b", NetworkUse(name="x", external=True), mode=Mode.GLOBAL)
    view = put(wired(PLAIN, KEYED, ROOTLESS), member("a", secret, replicas=3), guest)
    tasks = list(view.tasks.values())
    assert ["idn2"] * 3 == [task.node_id for task in tasks if task.service_name == "a"]
    assert ["idn2"] * 4 == [task.node_id for task in tasks if task.addresses]
    [waiting] = put(wired(PLAIN), member("a", secret)).tasks.values()
    assert waiting.status.message.endswith("lacks WireGuard for the encrypted network x")
