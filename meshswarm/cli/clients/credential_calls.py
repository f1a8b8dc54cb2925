"""Ask a manager to add or end credentials for HTTP. Secrets are made here, and never sent."""

import secrets
import ssl
from collections.abc import Sequence

from meshswarm.client import Client
from meshswarm.cluster.clients.http_access import END, PUT, SIGN
from meshswarm.errors import NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Lane
from meshswarm.model.credential import CredentialKind, credential_id, digest_of
from meshswarm.store.topics.credentials import EndCredentials, PutCredential

TOKEN_PREFIX = "mst1-"
"""Lets people and scanners recognise a token."""


def id_of(secret: str) -> str:
    """Return the id of the credential with this secret."""
    return credential_id(digest_of(secret.encode()))


async def new_token(client: Client, member_id: NodeId, lifetime_ms: int | None) -> str:
    """Return a new bearer token of this member."""
    token = TOKEN_PREFIX + secrets.token_urlsafe(32)
    await _put(client, member_id, CredentialKind.TOKEN, token.encode(), lifetime_ms)
    return token


async def new_link(client: Client, kind: CredentialKind = CredentialKind.LINK) -> str:
    """Return the secret of a link with which a browser logs in as this client."""
    secret = secrets.token_urlsafe(16)
    await _put(client, client.member_id, kind, secret.encode(), None)
    return secret


async def new_certificate(
    client: Client, member_id: NodeId, name: str, lifetime_ms: int | None
) -> tuple[str, dict[str, bytes]]:
    """Return the id of a new certificate of this member, and its files under Docker's names."""
    from meshswarm.cluster.clients.http_authority import new_key, private_pem, public_pem

    key = new_key()
    signed = await _ask(client, SIGN, [name, public_pem(key)])
    certificate, authority = codec.structure(signed, tuple[bytes, bytes])
    der = ssl.PEM_cert_to_DER_cert(certificate.decode())
    await _put(client, member_id, CredentialKind.CERTIFICATE, der, lifetime_ms)
    files = {"ca.pem": authority, "cert.pem": certificate, "key.pem": private_pem(key)}
    return credential_id(digest_of(der)), files


async def end(client: Client, member_id: NodeId, ids: Sequence[str]) -> list[tuple[str, str]]:
    """End these credentials of the member, or else all its sessions and links."""
    command = EndCredentials(member_id=member_id, ids=tuple(ids))
    effects = await _ask(client, END, codec.unstructure(command))
    done: list[tuple[str, str]] = codec.structure(effects, list[tuple[str, str]])
    return done


async def _put(
    client: Client, member_id: NodeId, kind: CredentialKind, shown: bytes, lifetime_ms: int | None
) -> None:
    command = PutCredential(
        member_id=member_id, kind=kind, digest=digest_of(shown), lifetime_ms=lifetime_ms
    )
    await _ask(client, PUT, codec.unstructure(command))


async def _ask(client: Client, method: str, body: object) -> object:
    try:
        return (await client.call(Lane.DATA, method, body)).body
    except NotFound as error:
        if f"`{method}`" not in error.message:
            raise
        raise Unavailable(
            "a manager runs a release without logins over HTTP",
            hint="upgrade all managers; `meshswarm node ls -o wide` shows their versions",
        ) from error
