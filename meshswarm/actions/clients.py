"""Add and revoke clients, and get their credentials for HTTP."""

import secrets
import ssl
from collections.abc import Iterable, Sequence

from attrs import evolve, frozen

from meshswarm.actions.previews import policies
from meshswarm.actions.previews.policies import NO_CHANGE, PolicyChange, changed_policy
from meshswarm.client import Client
from meshswarm.cluster.clients.http_access import END, PUT, SIGN
from meshswarm.compose.stack_name import STACK_NAME, STACK_NAME_RULE
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Lane
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind, credential_id, digest_of
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.powers import checked_grants
from meshswarm.settings import ManagerRow
from meshswarm.store.commands import Group
from meshswarm.store.topics.credentials import EndCredentials, PutCredential
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from meshswarm.store.view import Table, View
lazy from meshswarm.cluster.clients.http_authority import new_key, private_pem, public_pem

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
    # The call is repeated if its answer is late. With a name, it is still carried out only once.
    applied = await client.call(Lane.DATA, "applied", None, repeatable=True)
    name = codec.dumps([secrets.token_hex(16), applied.body])
    effects = await _ask(client, END, codec.unstructure(command), name)
    done: list[tuple[str, str]] = codec.structure(effects, list[tuple[str, str]])
    return done


async def _put(
    client: Client, member_id: NodeId, kind: CredentialKind, shown: bytes, lifetime_ms: int | None
) -> None:
    command = PutCredential(
        member_id=member_id, kind=kind, digest=digest_of(shown), lifetime_ms=lifetime_ms
    )
    await _ask(client, PUT, codec.unstructure(command))


async def _ask(client: Client, method: str, body: object, *payloads: bytes) -> object:
    return (await client.call(Lane.DATA, method, body, payloads=payloads)).body


@frozen
class AddedClient:
    """The result of `add_client`."""

    managers: list[ManagerRow]
    access: Access
    before: Access | None
    """The client's earlier rights; None if the client is new."""


async def add_client(
    client: Client,
    name: str,
    public_key: bytes,
    role: AccessRole,
    stacks: list[str],
    powers: Sequence[str] = (),
    previews: PolicyChange = NO_CHANGE,
) -> AddedClient:
    """Add the client, or change the rights of a present one with this key."""
    patterns = sorted({stack for stack in stacks if stack.endswith("*")})
    if len(patterns) > 1:
        raise Invalid("a client can have only one pattern of stacks")
    for stack in stacks:
        if stack not in patterns and not STACK_NAME.fullmatch(stack):
            raise Invalid(
                f"`{stack:.80}` is not a valid stack name: it {STACK_NAME_RULE}",
                hint="repeat --stack for each stack; only previews have a pattern, such as 'pr-*'",
            )
    managers = [
        ManagerRow(name=manager.name, address=manager.address, public_key=manager.public_key)
        for manager in await client.managers()
    ]
    view = await client.read(Table.MEMBERS, *policies.TABLES)
    policy = changed_policy(view, None, patterns[0][:-1] if patterns else None, previews)
    clients = present_clients(view)
    present = clients.get(name)
    if present is not None and present.public_key != public_key:
        raise Conflict(
            f"there is a client {name} already",
            hint=f"for a passkey: `meshswarm client invite {name}`; "
            f"for a new key: `meshswarm client revoke {name}`, then add it again; for another "
            f"role: `meshswarm client add {name} --role ROLE --key "
            f"'{present.public_key.decode()}'`",
        )
    granted = checked_grants(powers)
    access = Access(
        role=role, stacks=tuple(stacks), hides_others=bool(stacks), powers=granted, previews=policy
    )
    if present is not None:
        clients[name] = evolve(present, access=access)
        _refuse_without_admin(clients.values())
    await client.propose(PutClientKey(name=name, public_key=public_key, access=access))
    return AddedClient(managers, access, present.access if present else None)


async def revoke_clients(client: Client, names: list[str]) -> list[tuple[str, str]]:
    """Remove all of these clients, or none of them."""
    clients = present_clients(await client.read(Table.MEMBERS))
    unknown = [name for name in names if name not in clients]
    if unknown:
        raise NotFound(f"there is no client {', '.join(unknown)}", hint="meshswarm client ls")
    _refuse_without_admin(row for name, row in clients.items() if name not in names)
    commands = [RemoveMember(member_id=clients[name].id) for name in dict.fromkeys(names)]
    # In one request, because this client may be among them.
    outcome = await client.propose(Group(commands=commands))
    for part in outcome.parts:
        if part.error is not None:
            raise part.error
    return [effect for part in outcome.parts for effect in part.effects]


def present_clients(view: View) -> dict[str, Member]:
    """Return the clients that users have added, by name in alphabetical order."""
    members = sorted(view.members.values(), key=lambda member: member.name)
    return {
        member.name: member
        for member in members
        if member.role is MemberRole.CLIENT and not (member.is_removed or member.is_root)
    }


def _refuse_without_admin(clients: Iterable[Member]) -> None:
    """Raise `Conflict` if none of these clients is an admin: nobody could add one any more."""
    if all(client.access.role is not AccessRole.ADMIN for client in clients):
        raise Conflict(
            "no admin would be left, and nobody could change the cluster any more",
            hint="add another first: `meshswarm client add NAME --role admin`",
        )
