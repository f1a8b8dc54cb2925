"""Credentials for HTTP: their lifetimes, their limits, and their end."""

import pytest

from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.ids import node_id_of
from meshswarm.model.credential import LINK_MS, SESSION_MS, CredentialKind, credential_id, digest_of
from meshswarm.store.commands import Command
from meshswarm.store.handlers import credentials
from meshswarm.store.topics.credentials import EndCredentials, PutCredential, StartSession
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import NOW_MS, commit, view

TOKEN, LINK, STANDING = CredentialKind.TOKEN, CredentialKind.LINK, CredentialKind.STANDING_LINK
ANNA, BEN = node_id_of(b"a" * 40), node_id_of(b"b" * 40)


def id_of(secret: str) -> str:
    return credential_id(digest_of(secret.encode()))


class Cluster:
    """A state with two clients."""

    def __init__(self) -> None:
        self.view, self.now_ms = view([]), NOW_MS
        self.do(PutClientKey(name="anna", public_key=b"a" * 40))
        self.do(PutClientKey(name="ben", public_key=b"b" * 40))

    def do(self, command: Command) -> None:
        applied = commit(self.view, command, at_ms=self.now_ms)
        if applied.outcome.error is not None:
            assert applied.view.credentials == self.view.credentials
            raise applied.outcome.error
        self.view = applied.view

    def put(self, secret: str, kind: CredentialKind, member_id=ANNA, **more) -> None:
        digest = digest_of(secret.encode())
        self.do(PutCredential(member_id=member_id, kind=kind, digest=digest, **more))

    def log_in(self, link: str, session: str) -> None:
        self.do(StartSession(link_id=id_of(link), digest=digest_of(session.encode())))

    def has(self, *secrets: str) -> bool:
        return set(self.view.credentials) == set(map(id_of, secrets))


def test_a_link_starts_one_session_and_only_in_its_time() -> None:
    cluster = Cluster()
    for secret, kind in (("link", LINK), ("late", LINK), ("token", TOKEN)):
        cluster.put(secret, kind, lifetime_ms=SESSION_MS)
    cluster.log_in("link", "session")
    assert cluster.has("late", "token", "session")
    assert cluster.view.credentials == decode_view(encode_view(cluster.view)).credentials
    for wrong in ("link", "token", "session"):
        with pytest.raises(Denied):
            cluster.log_in(wrong, "second")
    cluster.now_ms += LINK_MS
    with pytest.raises(Denied):
        cluster.log_in("late", "second")


def test_a_standing_link_lasts_until_the_next_one() -> None:
    cluster = Cluster()
    cluster.put("old", STANDING)
    cluster.log_in("old", "first")
    cluster.log_in("old", "second")
    cluster.put("new", STANDING)
    assert cluster.has("first", "second", "new")


def test_a_credential_stays_with_its_client() -> None:
    cluster = Cluster()
    cluster.put("token", TOKEN)
    cluster.put("token", TOKEN)
    with pytest.raises(Conflict):
        cluster.put("token", TOKEN, BEN)
    with pytest.raises(NotFound):
        cluster.do(EndCredentials(member_id=BEN, ids=(id_of("token"),)))
    with pytest.raises(NotFound):
        cluster.do(EndCredentials(member_id=ANNA, ids=("",)))
    with pytest.raises(Invalid):
        cluster.put("other", TOKEN, lifetime_ms=0)
    assert cluster.has("token")


def test_a_logout_ends_sessions_and_links_of_one_client() -> None:
    cluster = Cluster()
    cluster.put("link", STANDING)
    cluster.log_in("link", "session")
    cluster.put("token", TOKEN)
    cluster.put("his", LINK, BEN)
    cluster.do(EndCredentials(member_id=ANNA))
    assert cluster.has("token", "his")


def test_limits_refuse_with_a_way_out_and_count_only_valid_credentials(monkeypatch) -> None:
    monkeypatch.setattr(credentials, "MAX_OF_A_KIND", 1)
    monkeypatch.setattr(credentials, "MAX_CREDENTIALS", 3)
    cluster = Cluster()
    cluster.put("link", STANDING)
    cluster.log_in("link", "first")
    with pytest.raises(Conflict, match="anna has 1 sessions") as refused:
        cluster.log_in("link", "second")
    assert "meshswarm client logout anna" == refused.value.hint
    cluster.put("his", TOKEN, BEN)
    with pytest.raises(Conflict, match="the cluster has 3 credentials"):
        cluster.put("hers", TOKEN)
    cluster.do(RemoveMember(member_id=BEN))
    cluster.now_ms += SESSION_MS
    cluster.log_in("link", "second")
    assert cluster.has("link", "second")
