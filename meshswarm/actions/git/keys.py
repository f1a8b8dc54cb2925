"""Ask the managers for logins, keys and the addresses of webhooks. Only admins may."""

from meshswarm.actions.events import Tell, note, warning
from meshswarm.calls.attempts import TRY_S
from meshswarm.calls.status_request import ask_each
from meshswarm.client import Client
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.model.git import SealedLogin
from meshswarm.model.git_messages import HOOKS, KEYS, LOGIN, PORT, HookPort, Keys, LoginRequest

_NO_PORT = (
    "no manager takes webhooks from other hosts, unless a proxy passes them on; on a manager, "
    'set `listen = "0.0.0.0:4780"` under `[http]` in its settings, and restart it'
)
_OWN_AUTHORITY = (
    "git servers do not know the cluster's own authority, which signs the port's certificate; "
    "set `cert_file` under `[http]`, as `meshswarm help logins` describes"
)


async def sealed_login(client: Client, asked: LoginRequest) -> SealedLogin | None:
    """Return the login that a manager has completed and sealed; None for a public repository."""
    chunks = client.chunks(Lane.DATA, LOGIN, lambda: codec.encode(asked), resume=False)
    data = b"".join([part async for chunk in chunks for part in chunk.payloads])
    return codec.decode(data, SealedLogin, lenient=True) if data else None


async def keys_of(client: Client, source: str) -> Keys:
    """Return the cluster's keys, and those of the source unless its name is empty."""
    reply = await client.call(Lane.DATA, KEYS, source, repeatable=True)
    return codec.decode(b"".join(reply.payloads), Keys, lenient=True)


async def webhook_urls(client: Client, source: str, tell: Tell) -> list[str]:
    """Return the URL at each manager with an HTTP port, and say what a git server would lack."""

    async def port_of(link: Link) -> HookPort | None:
        try:
            reply = await link.call(Lane.DATA, PORT, None, timeout_s=TRY_S)
        except Unavailable as error:
            tell(warning(f"cannot ask {link.peer.name} for its HTTP port: {error.message}"))
            return None
        return codec.decode(b"".join(reply.payloads), HookPort, lenient=True)

    answers = await ask_each(client.links, port_of)
    ports = [one for one in answers if one is not None]
    public = [one for one in ports if one.origin.startswith("https:")]
    if not public and None not in answers:
        tell(note(_NO_PORT))
    elif public and not any(one.has_cert_file for one in public):
        tell(note(_OWN_AUTHORITY))
    return list(dict.fromkeys(one.origin + HOOKS + source for one in ports if one.origin))
