"""The dashboard's address, invitations and passkeys: what works once, and what ends with what."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid, Unavailable
from meshswarm.ids import node_id_of
from meshswarm.model.credential import (
    CHALLENGE_MS,
    INVITATION_MS,
    CredentialKind,
    Passkey,
    credential_id,
    digest_of,
)
from meshswarm.model.entry import EntrySettings
from meshswarm.model.member import MemberRole
from meshswarm.store.commands import Command
from meshswarm.store.handlers import credentials
from meshswarm.store.handlers.passkeys import MAX_RECENT_LOGINS, dashboard_host
from meshswarm.store.news import known_to
from meshswarm.store.topics.credentials import (
    EndCredentials,
    PutCredential,
    RegisterPasskey,
    StartSession,
    UsePasskey,
)
from meshswarm.store.topics.entry import ConfigureEntry, PublishDashboard
from meshswarm.store.topics.members import BeginAnew, NewMember, PutClientKey, RemoveMember
from meshswarm.store.versions import Behind
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import NOW_MS, commit, view

HOST, ANNA = "ops.example.org", node_id_of(b"a" * 40)


def id_of(name: str) -> str:
    return credential_id(digest_of(name.encode()))


def credential(name: str, kind: CredentialKind = CredentialKind.INVITATION) -> PutCredential:
    return PutCredential(member_id=ANNA, kind=kind, digest=digest_of(name.encode()))


def registration(invitation: str, name: str, **passkey) -> RegisterPasskey:
    return RegisterPasskey(
        invitation_id=id_of(invitation),
        digest=digest_of(name.encode()),
        passkey=Passkey(**{"host": HOST, "data": b"key"} | passkey),
        session_digest=digest_of(f"session of {name}".encode()),
    )


class Cluster:
    """A state with a published dashboard, at which anna has the passkey `phone`."""

    def __init__(self) -> None:
        self.view, self.now_ms = view([]), NOW_MS
        self.do(PutClientKey(name="anna", public_key=b"a" * 40))
        self.do(ConfigureEntry(settings=EntrySettings()), PublishDashboard(host=HOST))
        self.do(credential("first"), registration("first", "phone"))

    def do(self, *commands: Command) -> None:
        for command in commands:
            applied = commit(self.view, command, at_ms=self.now_ms)
            if applied.outcome.error is not None:
                assert applied.view.credentials == self.view.credentials
                raise applied.outcome.error
            self.view = applied.view

    def login(self, challenge: str, sign_count: int = 0) -> UsePasskey:
        return UsePasskey(
            passkey_id=id_of("phone"),
            challenge=challenge,
            expires_at_ms=self.now_ms + CHALLENGE_MS,
            sign_count=sign_count,
            session_digest=digest_of(challenge.encode()),
        )

    def has(self, *names: str) -> bool:
        return set(self.view.credentials) == set(map(id_of, names))


def test_only_the_newest_invitation_registers_a_passkey_once_and_in_its_time() -> None:
    cluster = Cluster()
    assert cluster.has("phone", "session of phone")
    cluster.do(credential("old"), credential("new"), credential("link", CredentialKind.LINK))
    for wrong in ("first", "old", "link", "phone"):
        with pytest.raises(Denied, match="used already"):
            cluster.do(registration(wrong, "laptop"))
    with pytest.raises(Denied):
        cluster.do(StartSession(link_id=id_of("new"), digest=digest_of(b"s")))
    with pytest.raises(Conflict, match="registered already"):
        cluster.do(registration("new", "phone"))
    with pytest.raises(Invalid, match="2,048 bytes"):
        cluster.do(registration("new", "laptop", data=bytes(2_049)))
    cluster.now_ms += INVITATION_MS
    with pytest.raises(Denied, match="has expired"):
        cluster.do(registration("new", "laptop"))


def test_a_challenge_starts_one_session_even_after_a_logout_and_a_snapshot() -> None:
    cluster = Cluster()
    first, late = cluster.login("one"), cluster.login("two")
    cluster.do(first, EndCredentials(member_id=ANNA))
    assert cluster.has("phone")
    cluster.view = decode_view(encode_view(cluster.view))
    for wrong in (first, evolve(late, expires_at_ms=NOW_MS + 3 * CHALLENGE_MS)):
        with pytest.raises(Denied, match="used already"):
            cluster.do(wrong)
    cluster.now_ms += CHALLENGE_MS
    with pytest.raises(Denied, match="has expired"):
        cluster.do(late)
    cluster.do(cluster.login("three"))
    assert ["three"] == list(cluster.view.credentials[id_of("phone")].passkey.challenges)


def test_a_passkey_has_limits_and_a_copy_is_noticed(monkeypatch) -> None:
    cluster = Cluster()
    cluster.do(*(cluster.login(str(count), count + 1) for count in range(MAX_RECENT_LOGINS)))
    with pytest.raises(Denied, match="10 times"):
        cluster.do(cluster.login("more", 99))
    cluster.now_ms += CHALLENGE_MS
    for count in (0, MAX_RECENT_LOGINS):
        with pytest.raises(Denied, match="copied"):
            cluster.do(cluster.login("copy", count))
    cluster.do(credential("second"))
    monkeypatch.setattr(credentials, "MAX_OF_A_KIND", 2)
    for refused in (cluster.login("full", 99), registration("second", "laptop")):
        with pytest.raises(Conflict, match="2 sessions"):
            cluster.do(refused)


@pytest.mark.parametrize(
    "ending",
    [
        RemoveMember(member_id=ANNA),
        EndCredentials(member_id=ANNA, ids=(id_of("phone"),)),
        PublishDashboard(host=""),
        PublishDashboard(host="other.example.org"),
        BeginAnew(
            manager=NewMember(
                id=node_id_of(b"m" * 40), name="m", role=MemberRole.MANAGER, public_key=b"m" * 40
            )
        ),
    ],
)
def test_a_passkey_and_its_session_end_with_their_client_address_or_cluster(ending) -> None:
    cluster = Cluster()
    cluster.do(ending)
    session = cluster.view.credentials.get(id_of("session of phone"))
    assert session is None or credentials.holder_of(cluster.view, session, NOW_MS) is None
    with pytest.raises(Denied, match="unknown here"):
        cluster.do(cluster.login("one"))


def test_the_address_outlasts_other_settings_and_its_passkeys_return_with_it() -> None:
    cluster = Cluster()
    cluster.do(ConfigureEntry(settings=EntrySettings(email="a@b.c")), PublishDashboard(host=HOST))
    assert (HOST, True) == (dashboard_host(cluster.view), cluster.has("phone", "session of phone"))
    cluster.do(credential("unused"), credential("local", CredentialKind.SESSION))
    cluster.do(PublishDashboard(host=""), ConfigureEntry(settings=EntrySettings(dashboard=HOST)))
    assert ("", True) == (dashboard_host(cluster.view), cluster.has("phone", "local"))
    cluster.do(PublishDashboard(host=HOST), cluster.login("one"))


@pytest.mark.parametrize(
    "host", ["*.example.org", "10.0.0.1", "Ops.example.org", "a`) || x", "a:1"]
)
def test_an_address_is_one_host_name(host: str) -> None:
    with pytest.raises(Invalid):
        Cluster().do(PublishDashboard(host=host))


def test_a_manager_of_the_last_release_gets_none_of_this() -> None:
    for command in (PublishDashboard(host=HOST), credential("x"), registration("x", "y")):
        with pytest.raises(Unavailable, match="n2 still runs"):
            known_to(command, Behind(name="n2", version="0.6.0"))
