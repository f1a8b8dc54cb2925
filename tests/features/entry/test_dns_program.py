"""The program reads and changes records alike at BIND and at a mock of Cloudflare."""

import sys

import pytest
from attrs import evolve

from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.decide.dns import DnsGoal, DnsTarget
from meshswarm.features.entry.leader.dns_program import Look, report_of, set_challenge
from tests.support.dns_providers import TOKEN, ZONE, Bind, RefusalError, addresses, bind, cloudflare

# octodns-bind uses parts of octoDNS that version 2 will remove. The extra excludes that version.
pytestmark = pytest.mark.filterwarnings("ignore:.*Will be removed in 2.0:DeprecationWarning")

SHOP, CHALLENGE = f"shop.{ZONE}", f"_acme-challenge.{ZONE}"
A1, A2, A3 = (f"203.0.113.{number}" for number in (1, 2, 3))


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture
def mock():
    with cloudflare() as one:
        yield one


@pytest.fixture(params=["cloudflare", pytest.param("bind", marks=pytest.mark.slow)])
def provider(request, tmp_path):
    with bind(tmp_path) if request.param == "bind" else cloudflare() as one:
        yield one


def look(dns, *serving, domains=(SHOP,), token=TOKEN, writes=True, former=()):
    """Look at the provider for a cluster of three nodes, of which these numbers serve."""
    own = {number: (f"203.0.113.{number}", f"2001:db8::{number}") for number in (1, 2, 3)}
    targets = tuple(
        DnsTarget(
            addresses=both, **dict.fromkeys(("keeps", "is_fit", "is_steady"), number in serving)
        )
        for number, both in own.items()
    )
    every = frozenset(name for both in own.values() for name in both)
    goal = DnsGoal(dns=dns, domains=domains, targets=targets, own=every, mesh_names=frozenset())
    return report_of(Look(goal=goal, token=f"{token}\n".encode(), writes=writes, former=former))


def test_records_follow_and_all_others_stay(provider):
    provider.add(f"mail.{ZONE}", "A", A1)
    provider.add(f"old.{ZONE}", "A", "198.51.100.9")
    provider.add(f"www.{ZONE}", "CNAME", SHOP)
    provider.add(SHOP, "TXT", '"v=spf1 -all"')
    others = provider.rows()
    provider.add(SHOP, "A", A1)
    provider.add(SHOP, "AAAA", "2001:db8::1")
    domains, before = (f"old.{ZONE}", SHOP, f"www.{ZONE}"), provider.rows()

    shown = look(provider.settings, 1, 2, domains=domains, writes=False).domains[1]
    assert ((A1, A2), before) == (shown.wanted[2:], provider.rows())
    for serving in ((1, 2), (2, 3), (3,)):
        report = look(provider.settings, *serving, domains=domains)
        rows = {(SHOP, "A", f"203.0.113.{number}", 60) for number in serving}
        rows |= {(SHOP, "AAAA", f"2001:db8::{number}", 60) for number in serving}
        assert ("", others | rows) == (report.error, provider.rows())
        assert [tuple(addresses(provider, SHOP))] * 2 == [x.addresses for x in report.domains[1:]]
    look(provider.settings)
    assert ["2001:db8::3", A3] == addresses(provider, SHOP)


@pytest.mark.parametrize("record", [ZONE, f"*.{ZONE}"])
def test_the_apex_and_a_wildcard_follow(provider, record):
    provider.add(record, "A", A1)
    report = look(provider.settings, 2, 3, domains=(record.replace("*", "a.b"),))
    assert (record, [A2, A3]) == (report.domains[0].record, addresses(provider, record))


@pytest.mark.parametrize(("record", "exchange"), [(ZONE, ZONE), (f"*.{ZONE}", f"mail.{ZONE}")])
def test_a_record_that_receives_mail_stays(provider, record, exchange):
    provider.add(record, "A", A1)
    provider.add(ZONE, "MX", exchange)
    (found,) = look(provider.settings, 2, 3, domains=(record.replace("*", "shop"),)).domains
    assert f"an MX record sends mail to {record}" in found.obstacle
    assert [A1] == addresses(provider, record)


def test_a_challenge_adds_and_removes_only_its_own_value(provider):
    def answer(value, is_present):
        set_challenge(provider.settings, TOKEN.encode(), CHALLENGE, value, is_present=is_present)
        return sorted(row[2] for row in provider.rows())

    assert ['"one"'] == answer("one", True) == answer("one", True)
    assert ['"one"', '"two"'] == answer("two", True)
    assert ['"two"'] == answer("one", False)
    assert [] == answer("two", False) == answer("two", False)


def test_a_challenge_follows_its_alias_within_the_zones(provider):
    provider.add(CHALLENGE, "CNAME", f"acme.{ZONE}")
    provider.add(f"_acme-challenge.{SHOP}", "CNAME", "acme.other.test")
    dns, token = provider.settings, TOKEN.encode()
    set_challenge(dns, token, CHALLENGE, "one", is_present=True)
    assert (f"acme.{ZONE}", "TXT", '"one"', 60) in provider.rows()
    with pytest.raises(MeshswarmError, match=r"leads to acme\.other\.test, which is in another"):
        set_challenge(dns, token, f"_acme-challenge.{SHOP}", "one", is_present=True)


@pytest.mark.parametrize("host", [SHOP, f"a.{SHOP}"])
@pytest.mark.parametrize("wildcard", [("A", A1), ("CNAME", f"www.{ZONE}")])
def test_a_challenge_hides_no_name_from_a_wildcard(provider, host, wildcard):
    def answer(value, is_present):
        name = f"_acme-challenge.{host}"
        set_challenge(provider.settings, TOKEN.encode(), name, value, is_present=is_present)
        own = [(row[1], row[2].rstrip(".")) for row in provider.rows() if row[0] == host]
        assert [wildcard] * is_present == own
        for name in (host, SHOP, f"b.{host}", f"b.{SHOP}") if isinstance(provider, Bind) else ():
            assert [A1] == provider.answers(name)

    provider.add(f"www.{ZONE}", "A", A1)
    provider.add(f"*.{ZONE}", *wildcard)
    before = provider.rows()
    provider.add(f"_acme-challenge.{host}", "TXT", '"stale"')
    answer("never cleaned up", True)
    answer("one", True)
    answer("one", False)
    assert before == provider.rows()


def test_a_copy_of_a_wildcard_is_proxied_too_and_stays_if_somebody_has_changed_it(mock):
    mock.add(f"*.{ZONE}", "A", A1, proxied=True)
    name = f"_acme-challenge.{SHOP}"
    set_challenge(mock.settings, TOKEN.encode(), name, "one", is_present=True)
    (copy,) = (record for record in mock.records if record["name"] == SHOP)
    assert copy["proxied"]
    copy["content"] = A2
    set_challenge(mock.settings, TOKEN.encode(), name, "one", is_present=False)
    assert {(f"*.{ZONE}", "A", A1, 1), (SHOP, "A", A2, 1)} == mock.rows()


@pytest.mark.parametrize("delegated", [SHOP, f"_acme-challenge.{SHOP}"])
def test_a_challenge_that_nobody_could_see_is_refused(provider, delegated):
    provider.add(ZONE, "NS", "ns2.test.")
    provider.add(delegated, "NS", "ns.other.test.")
    dns, token = provider.settings, TOKEN.encode()
    with pytest.raises(MeshswarmError, match=f"an NS record leaves {delegated} to other"):
        set_challenge(dns, token, f"_acme-challenge.{SHOP}", "one", is_present=True)
    set_challenge(dns, token, CHALLENGE, "one", is_present=True)


def test_a_name_that_the_library_refuses_harms_no_other(provider):
    provider.add(f"xn--ls8h.{ZONE}", "A", A1)  # an emoji
    provider.add(SHOP, "A", A1)
    assert ("", [A2]) == (look(provider.settings, 2).error, addresses(provider, SHOP))


def many_domains(mock):
    """Give 50 names the addresses of three nodes."""
    domains = tuple(f"shop{number}.{ZONE}" for number in range(50))
    for name in domains:
        for address in (A1, A2, A3):
            mock.add(name, "A", address, 60)
    return domains


def test_a_failover_needs_one_call_for_each_lost_record(mock):
    domains = many_domains(mock)
    template = mock.records[0]
    mock.records += [template | {"id": f"x{n}", "name": f"x{n}.{ZONE}"} for n in range(2_500)]
    assert "" == look(mock.settings, 2, 3, domains=domains).error
    assert (["DELETE"] * 50, 52) == (mock.writes, mock.calls)


def test_no_call_follows_a_rate_limit(mock):
    domains, mock.most_calls = many_domains(mock), 12
    report = look(mock.settings, 2, 3, domains=domains)
    assert (f"{ZONE}: Please wait", 13) == (report.error, mock.calls)
    assert 10 == sum(domain.addresses == (A2, A3) for domain in report.domains)


@pytest.mark.parametrize("token", ["d3Jvbmc=", "no-base64", "two\nlines", ""])
def test_a_wrong_token_is_an_error_that_does_not_quote_it(provider, token):
    provider.add(SHOP, "A", A1)
    report = look(provider.settings, 2, token=token)
    assert report.error.startswith(f"{ZONE}: ")
    assert not any(word in report.error for word in token.split())
    assert "its zone cannot be read" == report.domains[0].obstacle
    assert [A1] == addresses(provider, SHOP)


def test_a_zone_that_the_provider_lacks_harms_no_other(provider):
    provider.add(SHOP, "A", A1)
    report = look(evolve(provider.settings, zones=("absent.test", ZONE)), 2)
    assert ("absent.test", [A2]) == (report.error.partition(":")[0], addresses(provider, SHOP))


@pytest.mark.slow
def test_an_update_that_bind_refuses_stays_wanted(tmp_path):
    with bind(tmp_path, "TXT", f"shop A {A1}") as server:
        report = look(server.settings, 2)
    assert f"{ZONE}: Unable to perform update: REFUSED" == report.error
    assert ((A1,), (A2,)) == (report.domains[0].addresses, report.domains[0].wanted)


@pytest.mark.slow
def test_a_zone_with_many_kinds_of_records_is_read_and_kept(tmp_path):
    lines = [
        *(
            "@ MX 10 mail",
            '@ CAA 0 issue "ca.test"',
            "_sip._tcp SRV 1 1 5060 mail",
            "sub NS ns.sub",
        ),
        *("ns.sub A 198.51.100.9", f'key TXT "v=DKIM1; p={"k" * 200}" "more"', "@ HINFO a b"),
        *(f"Xn--Bcher-kva A {A1}", "@ HTTPS 1 . alpn=h2"),
        *("here LOC 52 22 23 N 4 53 32 E 2m", 'sip NAPTR 1 1 "u" "a b" "!x y!z!" .'),
    ]
    with bind(tmp_path, more="\n".join(lines)) as server:
        others = {row for row in server.rows() if row[2] != A1}
        assert "" == look(server.settings, 2, domains=(f"xn--bcher-kva.{ZONE}",)).error
        assert ([A2], set()) == ([row[2] for row in server.rows() - others], others - server.rows())


def test_the_address_of_a_removed_node_is_remembered_until_no_record_has_it(mock):
    gone = "198.51.100.9"
    mock.add(SHOP, "A", gone)
    assert gone in look(mock.settings, 1, token="wrong", former=(gone,)).own
    assert gone in look(mock.settings, former=(gone,)).own
    assert gone not in look(mock.settings, 1, former=(gone,)).own
    assert [A1] == addresses(mock, SHOP)


def test_cloudflare_keeps_its_proxy_and_comments_and_gets_no_needless_write(mock):
    for number in range(150):  # the record is on the second page
        mock.add(f"host{number}.{ZONE}", "A", A1)
    mock.add(SHOP, "A", A1, proxied=True, comment="the shop", tags=["team:web"])
    look(mock.settings, 2, 3)
    found = [(x["content"], x["proxied"], x["comment"], x["tags"]) for x in mock.records[150:]]
    assert [(address, True, "the shop", ["team:web"]) for address in (A2, A3)] == sorted(found)
    mock.writes.clear()
    assert ("", []) == (look(mock.settings, 2, 3).error, mock.writes)


@pytest.mark.parametrize("writes", range(3))
def test_cloudflare_always_has_a_record_wherever_a_change_breaks_off(mock, writes):
    mock.add(SHOP, "A", A1)
    mock.add(SHOP, "A", A2)
    mock.add(SHOP, "AAAA", "2001:db8::1")
    mock.writes_left = writes
    report = look(mock.settings, 3)
    assert f"{ZONE}: Authentication error" == report.error
    assert report.domains[0].addresses != report.domains[0].wanted
    mock.writes_left = 100
    assert ("", ["2001:db8::3", A3]) == (look(mock.settings, 3).error, addresses(mock, SHOP))
    assert all({"A", "AAAA"} == {row[1] for row in rows} for rows in mock.history)


@pytest.mark.parametrize(
    ("status", "said"), [(429, "Please wait"), (500, "500 Server Error"), (503, "Cloudflare error")]
)
def test_the_program_does_not_wait_for_a_cloudflare_that_fails(mock, status, said):
    mock.refusal = RefusalError(status, 971, "Please wait")
    assert look(mock.settings, 1).error.startswith(f"{ZONE}: {said}")


def test_a_provider_that_is_away_and_a_missing_library_are_named(monkeypatch):
    with cloudflare() as mock:
        dns = mock.settings
    assert f"{ZONE}: [Errno 111] Connection refused" == look(dns, 1).error
    monkeypatch.setitem(sys.modules, "octodns_cloudflare", None)
    said = "the manager lacks octodns_cloudflare: install meshswarm[dns] there"
    assert said == look(dns, 1).error
