"""The plans that make a witness, on hosts that are values."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts import health, joining, steps
from meshswarm.errors import Conflict, Invalid
from tests.actions.hosts.test_whole_clusters import JOB, Cluster, FakeHost, add
from tests.support.planned_hosts import EMPTY, GOAL, member_facts

BARE = evolve(EMPTY, has_docker=False, docker_runs=False, programs=frozenset({"ip", "ssh", "tar"}))


def host(name, facts=EMPTY, **more):
    return FakeHost(evolve(facts, hostname=name, addresses=(f"192.0.2.{ord(name)}",), **more))


def witness():
    return host("z", BARE, becomes_witness=True)


def create(*hosts, managers=None, job=JOB):
    managers = managers or joining.default_managers(len(hosts))
    options = {"name": "shop", "addresses": (), "runtimes": (), "begun": ()}
    return joining.plan_cluster(hosts, job, managers=managers, **options)


@pytest.mark.parametrize("docker", [False, True])
def test_a_witness_gets_neither_docker_nor_packages(docker):
    job = evolve(JOB, goal=evolve(GOAL, docker=docker))
    entry = create(host("a"), host("b"), witness(), job=job)
    planned = entry.plan.steps["root@z"]
    assert "join the cluster as the witness z, at 192.0.2.122:4747" in planned
    assert [] == [plan for plan in planned if "package" in plan or "Docker" in plan]
    assert [f"root@z: {joining.WITNESS_SECRETS}"] == entry.plan.warnings


def test_the_witness_is_one_of_the_three_managers():
    entry = create(host("a"), host("b"), host("c"), witness())
    assert [True, True, False, True] == [member.is_manager for member in entry.members.values()]


@pytest.mark.parametrize(("servers", "managers"), [("a", None), ("ab", 2)])
def test_a_witness_beside_one_manager_is_refused(servers, managers):
    with pytest.raises(Invalid, match="a witness needs two servers that are managers"):
        create(*map(host, servers), witness(), managers=managers)


def test_two_hosts_hear_what_they_do_not_survive():
    (warning,) = create(host("a"), host("b")).plan.warnings
    assert warning.startswith("two hosts do not survive the loss of root@a")
    assert "`--witness USER@HOST`" in warning


def test_a_new_witness_makes_the_only_worker_a_manager():
    assert ["promote w to a manager"] == add(Cluster("a"), witness()).steps["the cluster"]
    assert "the cluster" not in add(Cluster("ab"), witness()).steps


def test_a_witness_is_not_added_while_the_second_server_is_down():
    cluster = Cluster("a")
    cluster.down = {"w"}
    with pytest.raises(Conflict, match="a witness needs two servers that are managers"):
        add(cluster, witness())


def test_a_server_does_not_become_a_witness_in_place():
    with pytest.raises(Conflict, match="its node is not a witness"):
        add(Cluster(), FakeHost(evolve(member_facts("c"), becomes_witness=True)))


def test_a_witness_does_not_become_a_server_in_place():
    present = member_facts("c")
    with pytest.raises(Conflict, match="its node is a witness"):
        add(Cluster(), FakeHost(evolve(present, node=evolve(present.node, is_witness=True))))


def test_an_upgrade_leaves_the_witness_without_packages_and_warnings():
    present = member_facts("c")
    facts = evolve(present, node=evolve(present.node, is_witness=True), programs=BARE.programs)
    assert ([], []) == (steps.missing_packages(facts), [*health.cautions(facts)])
