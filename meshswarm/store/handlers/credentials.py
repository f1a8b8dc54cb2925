"""Carry out commands about credentials for HTTP, and about logins for registries."""

from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.credential import (
    DIGEST_BYTES,
    INVITATION_MS,
    LINK_MS,
    LINKS,
    SESSION_MS,
    STANDING_LINK_MS,
    Credential,
    CredentialKind,
    credential_id,
)
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.registry import host_of, registry_of
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.credentials import (
    EndCredentials,
    PutCredential,
    PutRegistryLogin,
    RemoveRegistryLogin,
    StartSession,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

# --- credentials for HTTP -------------------------------------------------------------------------


MAX_OF_A_KIND = 100
"""How many credentials of one kind a client can have."""

MAX_CREDENTIALS = 5_000

MAX_LIFETIME_MS = 100 * 365 * 86_400_000

LIFETIMES_MS = {
    CredentialKind.LINK: LINK_MS,
    CredentialKind.STANDING_LINK: STANDING_LINK_MS,
    CredentialKind.SESSION: SESSION_MS,
    CredentialKind.INVITATION: INVITATION_MS,
}

_SINGLE = (CredentialKind.STANDING_LINK, CredentialKind.INVITATION)
"""The kinds of which a new credential replaces the client's former one."""


def put_credential(transaction: Transaction, command: PutCredential, link_id: str = "") -> Effects:
    """Add a credential, and delete those that nobody can use any more."""
    view, kind = transaction.view, command.kind
    client = _client(view, command.member_id)
    lifetime_ms = LIFETIMES_MS.get(kind, command.lifetime_ms)
    if lifetime_ms is not None and not 0 < lifetime_ms <= MAX_LIFETIME_MS:
        raise Invalid("a credential's lifetime must be more than 0, and 100 years at most")
    if len(command.digest) != DIGEST_BYTES:
        raise Invalid(f"the digest of a credential must have {DIGEST_BYTES} bytes")
    new = Credential(
        id=credential_id(command.digest),
        kind=kind,
        member_id=client.id,
        digest=command.digest,
        link_id=link_id,
        since_ms=view.clock_ms,
        expires_at_ms=None if lifetime_ms is None else view.clock_ms + lifetime_ms,
    )
    if (known := view.credentials.get(new.id)) is not None:
        if (known.kind, known.member_id, known.digest) != (kind, client.id, new.digest):
            raise Conflict(f"credential {new.id} exists already", hint="repeat the command")
        return ((new.id, "unchanged"),)
    useless = {
        row.id
        for row in view.credentials.values()
        if holder_of(view, row, view.clock_ms) is None
        or (row.kind is kind and kind in _SINGLE and row.member_id == client.id)
    }
    check_limits([row for row in view.credentials.values() if row.id not in useless], kind, client)
    for row_id in sorted(useless):
        transaction.drop_row(Table.CREDENTIALS, row_id)
    transaction.put_row(Table.CREDENTIALS, new.id, new)
    return ((new.id, "created"),)


def start_session(transaction: Transaction, command: StartSession) -> Effects:
    """Add a session for the link's client, and use the link up."""
    view = transaction.view
    link = view.credentials.get(command.link_id)
    if link is None or link.kind not in LINKS or holder_of(view, link, view.clock_ms) is None:
        raise Denied("this link was used already, or has expired", hint="meshswarm dashboard")
    session = PutCredential(
        member_id=link.member_id, kind=CredentialKind.SESSION, digest=command.digest
    )
    effects = put_credential(transaction, session, link.id)
    if link.kind is CredentialKind.LINK:
        transaction.drop_row(Table.CREDENTIALS, link.id)
    return effects


def end_credentials(transaction: Transaction, command: EndCredentials) -> Effects:
    """Delete all the named credentials, or none of them."""
    view = transaction.view
    client = _client(view, command.member_id)
    own = [row for row in view.credentials.values() if row.member_id == client.id]
    known = {key for row in own for key in (row.id, row.link_id) if key}
    if unknown := [credential_id for credential_id in command.ids if credential_id not in known]:
        raise NotFound(
            f"{client.name} has no credential {unknown[0]:.40}", hint="meshswarm client credentials"
        )
    named = set(command.ids) or {row.id for row in own if row.kind in LIFETIMES_MS}
    ended = sorted(row.id for row in own if row.id in named or row.link_id in named)
    for row_id in ended:
        transaction.drop_row(Table.CREDENTIALS, row_id)
    return tuple((row_id, "ended") for row_id in ended)


def holder_of(view: View, credential: Credential, now_ms: int) -> Member | None:
    """Return the client that the credential stands for; None if it has expired or was revoked."""
    member = view.members.get(credential.member_id)
    return None if member is None or member.is_removed or credential.is_over(now_ms) else member


def _client(view: View, member_id: NodeId) -> Member:
    member = view.members.get(member_id)
    if member is None or member.is_removed or member.role is not MemberRole.CLIENT:
        raise NotFound(f"there is no client {member_id!r:.40}", hint="meshswarm client ls")
    return member


def check_limits(kept: list[Credential], kind: CredentialKind, client: Member) -> None:
    """Raise `Conflict` if the client can have no further credential of this kind beside `kept`."""
    if sum(row.kind is kind and row.member_id == client.id for row in kept) >= MAX_OF_A_KIND:
        which = "" if kind in LIFETIMES_MS else " ID"
        raise Conflict(
            f"{client.name} has {MAX_OF_A_KIND} {kind.value}s, the most that a client can have",
            hint=f"meshswarm client logout {client.name}{which}",
        )
    if len(kept) >= MAX_CREDENTIALS:
        raise Conflict(
            f"the cluster has {MAX_CREDENTIALS} credentials, the most that it can have",
            hint="`meshswarm client credentials` lists them, and `meshswarm client logout` ends "
            "them",
        )


# --- logins for registries ------------------------------------------------------------------------


MAX_LOGINS = 100
"""For how many registries the cluster may have a login."""

MAX_LOGIN_BYTES = 32 << 10
"""The size of a login. Tokens and key files of cloud providers have a few KiB."""


def put_login(transaction: Transaction, command: PutRegistryLogin) -> Effects:
    """Write a login's row, unless the login is the same."""
    view, login = transaction.view, command.login
    if (host := host_of(login.host)) != login.host:
        raise Invalid(f"the name of this registry is {host}")
    if len(login.sealed) + len(login.username) > MAX_LOGIN_BYTES:
        raise Invalid(f"the login for {host} has more than {MAX_LOGIN_BYTES} bytes, the limit")
    if login.key_id not in view.secrets_keys:
        raise Invalid(f"the login for {host} is not encrypted with the cluster's key")
    present = view.registry_logins.get(host)
    if present is None and len(view.registry_logins) >= MAX_LOGINS:
        raise Invalid(
            f"the cluster has {MAX_LOGINS} logins, its limit", hint="meshswarm registry logout HOST"
        )
    if present is not None and present.digest == login.digest:
        return ((host, "unchanged"),)
    transaction.put_row(Table.REGISTRY_LOGINS, host, evolve(login, updated_at_ms=view.clock_ms))
    _repeat_checks(transaction, host)
    return ((host, "created" if present is None else "updated"),)


def _repeat_checks(transaction: Transaction, host: str) -> None:
    """Make the failed checks for this registry's images due now.

    A stopped service is checked only once it runs. Its failure must not return before that.
    """
    view = transaction.view
    for key, row in sorted(view.observations.items()):
        spec = view.services[key].spec
        if row.retry_at_ms and registry_of(spec.task.image or "") == host:
            problem = "" if is_stopped(spec) else row.image_problem
            due = evolve(row, retry_at_ms=view.clock_ms, image_problem=problem)
            transaction.put_row(Table.OBSERVATIONS, key, due)


def remove_login(transaction: Transaction, command: RemoveRegistryLogin) -> Effects:
    """Delete a login's row."""
    if command.host not in transaction.view.registry_logins:
        raise NotFound(f"there is no login for {command.host!r}", hint="meshswarm registry ls")
    transaction.drop_row(Table.REGISTRY_LOGINS, command.host)
    return ((command.host, "removed"),)
