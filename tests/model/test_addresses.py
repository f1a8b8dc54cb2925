"""The parts of the pool never overlap, and a free address is found whenever there is one."""

from ipaddress import IPv4Address, IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.model import network

pools = st.tuples(st.integers(0, 2**32 - 1), st.integers(8, 19)).map(
    lambda pair: str(IPv4Network(pair, strict=False))
)
SUBNET = "10.208.16.0/20"


@given(pools, st.data())
def test_subnets_lie_in_the_pool_apart_from_each_other_and_the_nodes(
    pool: str, data: st.DataObject
) -> None:
    numbers = st.sampled_from(network.network_numbers(pool))
    first, second = data.draw(numbers), data.draw(numbers)
    nodes, one, other = (IPv4Network(network.subnet_of(pool, n)) for n in (0, first, second))
    assert one.subnet_of(IPv4Network(pool))
    assert (False, first == second) == (one.overlaps(nodes), one.overlaps(other))


def test_each_node_has_two_addresses_of_its_own_in_the_first_subnet() -> None:
    kinds = (network.node_address, network.tunnel_address)
    found = {IPv4Address(of("10.8.0.0/16", number)) for of in kinds for number in network.NODES}
    assert len(found & set(IPv4Network("10.8.0.0/20").hosts())) == 2 * network.MAX_WIRED_NODES


def test_engines_services_and_tasks_share_no_address() -> None:
    subnet = IPv4Network(SUBNET)
    found = [subnet[offset] for offset in (*network.SERVICES, *network.TASKS)]
    for number in network.NODES:
        own = IPv4Network(network.engine_range(SUBNET, number))
        assert IPv4Address(network.gateway_of(SUBNET, number)) in own
        found += own
    assert len(found) == len(set(found) & set(subnet.hosts()))
    assert len(found) == len({network.mac_of(str(path)) for path in found})


@given(st.text(), st.sets(st.integers(4, 7)))
def test_a_free_address_is_found_unless_all_are_taken(owner: str, offsets: set[int]) -> None:
    taken = {f"10.208.16.{offset}" for offset in offsets}
    free = {f"10.208.16.{number}" for number in range(4, 8)} - taken
    assert network.free_address(SUBNET, range(4, 8), owner, taken) in (free or {None})


@pytest.mark.parametrize("pool", ["", "10.0.0.0/7", "10.0.0.0/20", "10.0.0.1/12", "fd00::/12"])
def test_an_unfit_pool_is_refused(pool: str) -> None:
    with pytest.raises(ValueError, match=r"empty|prefix|host bits|octets"):
        network.check_pool(pool)
