"""Check a login against its registry, and store it in the cluster."""

from meshswarm.client import Client
from meshswarm.errors import Denied, Invalid, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.model.node import Node
from meshswarm.model.registry import (
    CHECK,
    CHECK_S,
    AnswerKind,
    Credentials,
    RegistryAnswer,
    RegistryLogin,
    sealed_name,
)
from meshswarm.store.handlers.credentials import MAX_LOGIN_BYTES
from meshswarm.store.lookups.images import asking_nodes
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.credentials import PutRegistryLogin, RemoveRegistryLogin
from meshswarm.store.view import Table


async def check_login(
    client: Client, host: str, credentials: Credentials, timeout_s: float = CHECK_S + 2
) -> None:
    """Let a manager's engine try the login; a worker's only if no manager has an engine.

    :raises Denied: if the registry refuses the login, or the client may not log in.
    :raises Unavailable: if the registry could not be asked.
    """
    hint = "`meshswarm registry login --no-check` stores the login all the same"
    encoded = _encoded(host, credentials)
    nodes = asking_nodes(await client.read(Table.NODES))
    if not nodes:
        raise Unavailable(f"no node of this release has an engine to ask {host}", hint=hint)
    answer = await _tried(client, nodes[0], host, encoded, timeout_s)
    if answer.verdict is AnswerKind.DENIED:
        raise Denied(
            f"{host} refuses this login ({answer.message})",
            hint="check the user's name and the password; nothing was stored",
        )
    if answer.verdict is not AnswerKind.ACCEPTED:
        raise Unavailable(f"{nodes[0].name} could not ask {host} ({answer.message})", hint=hint)


async def store_login(client: Client, host: str, credentials: Credentials) -> Outcome:
    """Seal the login and store it. Nodes use it from their next pull on."""
    secret = await client.sealed(sealed_name(host), _encoded(host, credentials))
    login = RegistryLogin(
        host=host,
        username=credentials.username,
        sealed=secret.sealed,
        digest=secret.digest,
        key_id=secret.key_id,
    )
    return await client.propose(PutRegistryLogin(login=login))


def _encoded(host: str, credentials: Credentials) -> bytes:
    encoded = codec.encode(credentials)
    if len(encoded) > MAX_LOGIN_BYTES:
        raise Invalid(f"the login for {host} has more than {MAX_LOGIN_BYTES} bytes, the limit")
    return encoded


async def _tried(
    client: Client, node: Node, host: str, encoded: bytes, timeout_s: float
) -> RegistryAnswer:
    try:
        link = await client.reach(node.id)
        reply = await link.call(CHECK, host, (encoded,), timeout_s=timeout_s)
    except Denied:
        raise
    except MeshswarmError as error:
        return RegistryAnswer(AnswerKind.NO_ANSWER, error.message)
    answer: RegistryAnswer = codec.structure(reply.body, RegistryAnswer, lenient=True)
    return answer


async def remove_login(client: Client, host: str) -> Outcome:
    """Remove the cluster's login for a registry."""
    return await client.propose(RemoveRegistryLogin(host=host))
