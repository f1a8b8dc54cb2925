"""A user's certificate must fit its key and its host, and may not take another host."""

import subprocess

import pytest
from attrs import evolve
from cryptography.hazmat.primitives.asymmetric import ec

from meshswarm.actions.checks.routes import check_certificates
from meshswarm.actions.events import ignore
from meshswarm.entry.own_certificates import checked_certificate
from meshswarm.errors import Denied, Invalid
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.stack import StackSpec
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutService
from meshswarm.store.view import View, build_view
from tests.support.builders import service
from tests.support.http_entry import site_certificate
from tests.support.routed import host, spec

CHAIN, KEY = site_certificate("*.a.test", "b.test")


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ((KEY, CHAIN, "b.test", set()), "must be a PEM file"),
        ((CHAIN, CHAIN, "b.test", set()), "its key must be"),
        ((CHAIN, site_certificate("b.test")[1], "b.test", set()), "belongs to another"),
        ((CHAIN, KEY, "a.test", set()), "only valid for"),
        ((CHAIN, KEY, "x.a.test", {"b.test"}), "also names b.test"),
        ((*site_certificate("b.test", curve=ec.SECP256K1), "b.test", set()), "P-256"),
        ((*site_certificate("b.test", curve=ec.SECP224R1), "b.test", set()), "P-256"),
    ],
    ids=["swapped", "no key", "other key", "other host", "foreign host", "k1", "P-224"],
)
def test_a_wrong_certificate_is_refused(given, words):
    with pytest.raises(Invalid, match=words):
        checked_certificate(*given)


def test_a_common_name_counts_only_if_it_is_a_host_name():
    title = "CloudFlare Origin Certificate"
    pair = site_certificate("b.test", common_name=title)
    assert ("b.test",) == checked_certificate(*pair, "b.test", {"a.test", title.lower()}).names
    with pytest.raises(Invalid, match=r"also names a\.test"):
        checked_certificate(*site_certificate("b.test", common_name="A.test"), "b.test", {"a.test"})


def test_a_certificate_ends_with_its_issuer_but_not_with_a_later_link():
    issuer, stranger = (site_certificate(host, days=(-9, -1))[0] for host in ("*.a.test", "root"))
    renewed = site_certificate("*.a.test")[0]

    def is_valid(*links):
        found = checked_certificate(b"".join((CHAIN, *links)), KEY, "b.test", set())
        return found.not_after_ms > now_ms()

    assert (False, True, True) == (is_valid(issuer), is_valid(stranger), is_valid(issuer, renewed))


def test_a_certificate_without_alternative_names_is_told_so(tmp_path):
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=b.test -keyout key -out chain"
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    chain, key = ((tmp_path / name).read_bytes() for name in ("chain", "key"))
    with pytest.raises(Invalid, match="no `subjectAltName`"):
        checked_certificate(chain, key, "b.test", set())


def test_a_key_in_the_certificates_file_does_not_become_public():
    both = (KEY + CHAIN).replace(b"\n", b"\r\n")
    assert (CHAIN.decode(), KEY) == checked_certificate(both, both, "x.a.test", set())[:2]


def test_a_limited_key_names_only_its_own_secrets():
    labels = (host("a.test"), "routers.r.tls.certificate=shop_chain", "routers.r.tls.key=bank_key")
    access = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    with pytest.raises(Denied, match="secret bank_key"):
        check_command(PutService(spec=spec("shop_web", *labels)), "ci", access, View())


def test_two_routes_of_one_host_must_name_the_same_secrets():
    def routed(name, rule, chain):
        secrets = (f"routers.r.tls.certificate={chain}", "routers.r.tls.key=key")
        return spec(name, f"routers.r.rule=Host(`a.test`){rule}", *secrets)

    def check(chain):
        view = build_view(View(), services=[evolve(service("shop_web"), spec=first)])
        second = routed("api_web", " && PathPrefix(`/api`)", chain)
        check_certificates(view, StackSpec(name="api", services=(second,)), {}, 0, ignore)

    first = routed("shop_web", "", "chain")
    check("chain")
    with pytest.raises(Invalid, match="another route has a certificate for"):
        check("other")
