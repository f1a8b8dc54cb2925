"""The names that a node's resolver gets."""

import pytest
from attrs import evolve

from meshswarm.network.endpoints import Standing
from meshswarm.network.served import Name
from meshswarm.network.zones import askers_of, zones_of
from tests.support.outlooks import NET, outlook, service, task

ONE, TWO = "10.208.22.1", "10.208.22.2"


def names(*tasks, **more):
    return zones_of(outlook(*tasks, **more))[NET].names


def test_an_unhealthy_replica_keeps_its_own_name_only():
    found = names(task(1, 1), task(2, 2, Standing.UNHEALTHY))
    assert Name(tasks=(ONE,), virtual=("10.208.20.1",)) == found["web"]
    assert Name(tasks=(ONE,)) == found["tasks.web.shop"]
    assert {Name(tasks=(TWO,))} == {found[name] for name in ("web.2", "shop_web.2", "shop-web-2")}


def test_an_alias_of_two_services_leads_to_those_with_tasks():
    both = [service(name, aliases={NET: ("API",)}) for name in ("web", "next")]
    assert ("10.208.20.1",) == names(task(1, 1), services=both)["api"].virtual
    assert 2 == len(names(task(1, 1), task(2, 2, of="next"), services=both)["api"].virtual)


def test_the_only_replica_finds_itself_under_its_services_name():
    assert (ONE,) == names(task(1, 1), services=[service("web", is_single=True)])["web"].selves


def test_only_the_nodes_own_tasks_wait_for_their_rules():
    askers = askers_of(outlook(task(1, 1, Standing.WAITING), task(2, 2, Standing.WAITING)))
    assert {ONE: True, TWO: False} == {key: asker.is_waiting for key, asker in askers.items()}


def test_a_node_without_tasks_in_a_network_has_none_of_its_names():
    assert {} == zones_of(outlook(task(1, 2)))


def test_a_task_that_is_its_own_name_server_is_asked_at_its_address():
    own = task(1, 1, name_servers=("127.0.0.1", "192.0.2.53"), is_open=True)
    asker = askers_of(outlook(own))[ONE]
    assert ((ONE, "192.0.2.53"), True) == (asker.name_servers, asker.is_open)


def test_a_containers_own_names_lead_to_it_but_hide_no_service():
    found = names(task(1, 1, names=("web",)), task(2, 2, Standing.UNHEALTHY, names=("Rabbit-2",)))
    assert Name(tasks=(TWO,)) == found["rabbit-2"]
    assert Name(tasks=(ONE,), virtual=("10.208.20.1",)) == found["web"]


@pytest.mark.parametrize("alias", ["db.bank", "DB.Bank.", "tasks.db.bank", "bank_db", "db.2.bank"])
def test_no_name_of_a_service_or_container_ends_in_another_stack(alias):
    bank = evolve(service("db"), name="bank_db", stack="bank")
    services = [service("web", aliases={NET: (alias,)}), bank]
    found = names(task(1, 1, names=(alias, "new.bank")), task(2, 2, of="db"), services=services)
    assert (TWO,) == found[alias.lower().rstrip(".")].tasks
    assert "new.bank" not in found


def test_a_stack_has_the_names_of_its_replicas_and_containers_for_itself():
    bank = evolve(service("db"), name="bank_db", stack="bank")
    services = [service("web", aliases={NET: ("mq", "bank-db-2")}), bank]
    found = names(task(1, 1), task(2, 2, of="db", names=("mq",)), services=services)
    assert (TWO,) == found["mq.bank"].tasks == found["bank-db-2.bank"].tasks
