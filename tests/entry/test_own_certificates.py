"""A user's certificate must fit its key and its host, and may not take another host."""

import pytest

from meshswarm.entry.own_certificates import checked_certificate
from meshswarm.errors import Denied, Invalid
from meshswarm.model.access import Access, AccessRole
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutService
from meshswarm.store.view import View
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
    ],
    ids=["swapped", "no key", "other key", "other host", "foreign host"],
)
def test_a_wrong_certificate_is_refused(given, words):
    with pytest.raises(Invalid, match=words):
        checked_certificate(*given)


def test_a_key_in_the_certificates_file_does_not_become_public():
    both = (KEY + CHAIN).replace(b"\n", b"\r\n")
    assert (CHAIN.decode(), KEY) == checked_certificate(both, both, "x.a.test", set())[:2]


def test_a_limited_key_names_only_its_own_secrets():
    labels = (host("a.test"), "routers.r.tls.certificate=shop_chain", "routers.r.tls.key=bank_key")
    access = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    with pytest.raises(Denied, match="secret bank_key"):
        check_command(PutService(spec=spec("shop_web", *labels)), "ci", access, View())
