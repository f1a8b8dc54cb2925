"""The answers to DNS queries."""

import dns.flags
import dns.message
import pytest
from attrs import evolve
from hypothesis import example, given
from hypothesis import strategies as st

from meshswarm.network.dns import Relay, Reply, answer, is_answer_to, name_servers_in
from meshswarm.network.served import Name, Served, Zone
from tests.support.names import ASKER, SHOP, query, said, with_asker


def decide(data: bytes, served: Served = SHOP, source: str = ASKER) -> Reply | Relay | None:
    return answer(served, source, data, is_tcp=False, shuffle=list.reverse)


def outcome(data: bytes, served: Served = SHOP, source: str = ASKER) -> str:
    decision = decide(data, served, source)
    if isinstance(decision, Reply):
        return said(decision.data) + " later" * decision.is_early
    return "silence" if decision is None else " ".join(("relay", *decision.name_servers))


@pytest.mark.parametrize(
    ("question", "expected"),
    [
        ("web", "10.0.15.1"),
        ("WeB.Shop", "10.0.15.1"),
        ("tasks.web", "10.0.1.1 10.0.1.2"),
        ("me", "10.0.1.9"),
        ("idle", "NOERROR"),
        ("web AAAA", "NOERROR"),
        ("web MX", "NOERROR"),
        ("hidden", "NXDOMAIN"),
        ("unknown.shop", "relay"),
        ("example.org AAAA", "relay"),
        (". NS", "relay"),
        ("1.1.0.10.in-addr.arpa PTR", "web.1.shop."),
        ("1.1.0.10.in-addr.arpa TXT", "NOERROR"),
        ("2.1.0.10.in-addr.arpa PTR", "NXDOMAIN"),
        ("3.1.0.10.in-addr.arpa PTR", "NXDOMAIN"),
        ("1.33.0.10.in-addr.arpa PTR", "NXDOMAIN"),
        ("1.2.0.192.in-addr.arpa PTR", "relay"),
        ("10.in-addr.arpa PTR", "relay"),
    ],
)
def test_a_task_sees_the_names_of_its_networks(question: str, expected: str) -> None:
    assert expected == outcome(query(*question.split()))


def test_the_own_stack_wins_in_any_network() -> None:
    assert "10.0.31.1" == outcome(query("db"))
    assert "10.0.15.2" == outcome(query("db"), with_asker(stack="blog"))


@pytest.mark.parametrize("name", ["db", "db.1", "tasks.db", "shop-db-1"])
def test_a_name_of_the_own_stack_never_leads_to_another(name: str) -> None:
    front = evolve(SHOP.zones["front"], names={name: Name(tasks=("10.0.1.7",))})
    served = evolve(SHOP, zones={"front": front})
    assert "10.0.1.7" == outcome(query(name), served)
    assert "10.0.1.7" != outcome(query(name), evolve(served, own_names={"shop": ("db",)}))


def test_without_rules_a_name_stands_for_tasks() -> None:
    assert "10.0.1.1 10.0.1.2" == outcome(query("web"), with_asker(is_balanced=False))
    assert "10.0.1.1 10.0.1.2" == outcome(query("web"), source="10.0.9.9")
    assert "NXDOMAIN" == outcome(query("hidden"), source="10.0.9.9")


def test_only_virtual_addresses_wait_for_rules() -> None:
    waiting = with_asker(is_waiting=True)
    assert "10.0.15.1 later" == outcome(query("web"), waiting)
    assert "NOERROR" == outcome(query("web", "AAAA"), waiting)
    assert "10.0.1.9" == outcome(query("me"), waiting)


def test_no_query_leaves_internal_networks() -> None:
    inside = with_asker(addresses={"back": "10.0.17.9"}, name_servers=("192.0.2.1",))
    assert "NXDOMAIN" == outcome(query("example.org"), inside)
    also_open = with_asker(
        addresses={"back": "10.0.17.9"}, name_servers=("192.0.2.1",), is_open=True
    )
    assert "relay 192.0.2.1" == outcome(query("example.org"), also_open)


def test_a_name_that_the_engine_may_have_is_not_denied() -> None:
    inside = with_asker(addresses={"back": "10.0.17.9"}, has_local_names=True)
    assert ["SERVFAIL"] * 2 == [outcome(query(name), inside) for name in ("cache", "example.org")]
    assert "SERVFAIL" == outcome(query("cache"), source="10.0.16.5"), "the container of a `run`"


def test_a_name_is_not_denied_before_the_node_has_seen_a_closed_container() -> None:
    inside = with_asker(addresses={"back": "10.0.17.9"}, is_waiting=True)
    assert "NXDOMAIN later" == outcome(query("manual"), inside)
    assert "NXDOMAIN" == outcome(query("manual"), with_asker(is_waiting=True))


def test_name_servers_are_addresses() -> None:
    own = with_asker(name_servers=("wrong", "192.0.2.1"))
    assert "relay 192.0.2.1" == outcome(query("example.org"), own)
    text = "#nameserver 192.0.2.9\nnameserver\nnameserver\t192.0.2.1;x\nnameserver fe80::1%eth0"
    assert ("192.0.2.1", "fe80::1%eth0") == name_servers_in(text)


def test_unfit_queries_get_their_errors() -> None:
    web = query("web")
    assert "FORMERR" == outcome(web[:-1])
    assert "FORMERR" == outcome(web[:4] + bytes(8))
    assert "NOTIMP" == outcome(web[:2] + b"\x28" + web[3:])
    assert "BADVERS" == outcome(query("web", use_edns=1))
    assert "REFUSED" == outcome(query("version.bind", "TXT", rdclass="CH"))
    assert "silence" == outcome(web[:2] + b"\x80" + web[3:])


@given(st.ip_addresses(network="10.0.64.0/18"), st.just(query("web")) | st.binary())
def test_strangers_get_nothing(source: object, data: bytes) -> None:
    assert decide(data, source=str(source)) is None


@given(
    labels=st.lists(st.text("abXY_-0", min_size=1, max_size=60), min_size=1, max_size=4),
    count=st.integers(1, 100),
    payload=st.none() | st.integers(0, 2_000),
    is_tcp=st.booleans(),
)
@example(labels=["web"], count=4_200, payload=None, is_tcp=True)
def test_an_answer_has_all_shuffled_addresses_that_fit(
    labels: list[str], count: int, payload: int | None, is_tcp: bool
) -> None:
    name, tasks = ".".join(labels), [f"10.0.{n // 256}.{n % 256}" for n in range(count)]
    zone = Zone(subnet="10.0.0.0/16", names={name.lower(): Name(tasks=tuple(tasks))})
    asked, served = query(name, payload=payload), evolve(SHOP, zones={"front": zone})
    reply = answer(served, ASKER, asked, is_tcp=is_tcp, shuffle=list.reverse)
    assert isinstance(reply, Reply)
    assert is_answer_to(asked, reply.data)
    response = dns.message.from_wire(reply.data)
    (records,) = response.answer
    assert (f"{name}.", 0) == (str(records.name), records.ttl)
    assert tasks[::-1][: len(records)] == [str(record) for record in records]
    limit = 65_535 if is_tcp else max(512, min(payload or 0, 1_232))
    assert len(reply.data) <= limit
    assert len(records) == count or len(reply.data) + 16 > limit
    assert bool(response.flags & dns.flags.TC) == (len(records) < count and not is_tcp)
    assert (response.edns == 0) == (payload is not None)


def test_a_name_may_end_with_one_of_the_askers_networks() -> None:
    zones = {
        name: Zone(subnet=f"10.0.{at}.0/24", names={"db": Name(tasks=(f"10.0.{at}.1",))})
        for at, name in enumerate(("front", "Back.end", "other"), 1)
    }
    served = evolve(with_asker(addresses={"front": ASKER, "Back.end": "10.0.2.9"}), zones=zones)
    found = [outcome(query(f"db.{network}"), served) for network in zones]
    assert ["10.0.1.1", "10.0.2.1", "relay"] == found


def test_a_name_without_a_dot_goes_to_the_tasks_own_name_servers() -> None:
    decision = decide(query("nas"), with_asker(name_servers=("192.0.2.1",)))
    assert isinstance(decision, Relay)
    assert (("192.0.2.1",), "NXDOMAIN") == (decision.name_servers, said(decision.failure))
