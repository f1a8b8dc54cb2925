"""Through any order of deploys, drains and losses, a group settles on one node with its data."""

import random

import pytest

from meshswarm.actions.checks.colocation import check_colocation
from meshswarm.errors import Conflict
from meshswarm.model.node import Availability
from meshswarm.store.commands import UpdateNode
from tests.support.one_host import Hosts, stack_of

TOP = "networks: {default: {ipam: {config: [{subnet: 172.28.5.0/24}]}}}\nvolumes: {data: {}}"
MOUNTS = ("", "", "'data:/data'", "'/srv/data:/data'")
CONSTRAINTS = ("", "", "", "node.hostname == a", "node.hostname != a", "node.hostname == c")


def drawn_service(rng, mount):
    order = rng.choice(("stop-first", "start-first"))
    placement = f"placement: {{constraints: [{rng.choice(CONSTRAINTS)}]}}"
    deploy = f"replicas: {rng.randint(1, 3)}, update_config: {{order: {order}}}, {placement}"
    return f"user: u{rng.randint(1, 2)}, volumes: [{mount}], deploy: {{{deploy}}}"


def deploy(hosts, rng, mounts):
    services = {name: drawn_service(rng, mount) for name, mount in mounts.items()}
    try:
        check_colocation(hosts.view, stack_of(TOP, **services).services, (), lambda _: None)
    except Conflict:
        return
    hosts.deploy(TOP, **services)


def disturb(hosts, rng):
    row = hosts.row(rng.choice("abc"))
    if rng.random() < 0.5:
        hosts.drain(row.name)
        hosts.propose(UpdateNode(node_id=row.id, availability=Availability.ACTIVE))
    else:
        hosts.lose(row.name, for_ms=20_000)
        hosts.revive(row)
    hosts.now_ms += 3_600_000
    hosts.settle()


@pytest.mark.parametrize("seed", range(15))
def test_a_group_settles_on_one_node_and_never_leaves_its_data(seed):
    rng, hosts = random.Random(seed), Hosts()
    mounts = {name: rng.choice(MOUNTS) for name in ("web", "db", "cache")}
    for _ in range(6):
        before = hosts.where()
        deploy(hosts, rng, mounts) if rng.random() < 0.5 else disturb(hosts, rng)
        assert len(hosts.where()) <= 1
        assert None not in hosts.where()
        if before and any(mounts.values()):
            assert hosts.where() == before
