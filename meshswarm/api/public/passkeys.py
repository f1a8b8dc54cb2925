"""Register a passkey with an invitation, and log in with a passkey.

Each has two steps: the browser gets a challenge, and posts its authenticator's answer. A challenge
carries its expiry, signed with a key that all managers derive. So the steps may reach different
managers, and nothing is stored until an answer has been verified.
"""

import asyncio
import hmac
import json
import secrets
from contextlib import suppress
from typing import Any

from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from meshswarm.api.access import Login
from meshswarm.api.exchange import backend_of, body_of
from meshswarm.api.login import HEADERS, set_cookie
from meshswarm.api.public.pages import invitation_page
from meshswarm.errors import Invalid
from meshswarm.ids import ClientId, digest_id
from meshswarm.mesh.peers import Peer
from meshswarm.model.credential import (
    CHALLENGE_MS,
    INVITATION_PATH,
    SESSION_MS,
    Credential,
    CredentialKind,
    digest_of,
    public_digest,
)
from meshswarm.store import log_entry
from meshswarm.store.commands import encode_command
from meshswarm.store.handlers.passkeys import (
    challenge_is_over,
    invitation_is_over,
    is_current,
    passkey_is_unknown,
)
from meshswarm.store.topics.credentials import RegisterPasskey, UsePasskey
lazy from meshswarm.api.public.ceremonies import Ceremonies

STEPS = "/passkey/"
"""The beginning of the paths of all steps."""

MAX_BYTES, BODY_S = 32 << 10, 10.0
"""The limits of a step's body."""

_LOGIN = "login"
"""The purpose of a challenge for a login. That of a registration is the invitation's id."""

_TIME_BYTES, _NONCE_BYTES = 8, 16


async def _show_invitation(request: Request) -> Response:
    return invitation_page()


async def _begin_registration(request: Request) -> Response:
    client, invitation = await _invited(request, await _fields(request))
    rows = backend_of(request).view.credentials.values()
    own = [row.passkey for row in rows if row.passkey and row.member_id == client.id]
    challenge = await _new_challenge(request, invitation.id)
    options = (await _ceremonies(request)).registration_options(client, own, challenge)
    return JSONResponse({"challenge": challenge.hex(), "options": options}, headers=HEADERS)


async def _register(request: Request) -> Response:
    fields = await _fields(request)
    client, invitation = await _invited(request, fields)
    challenge = await _checked_challenge(request, fields, invitation.id)
    ceremonies, answer = await _ceremonies(request), _field(fields, "answer", dict)
    passkey_id, passkey = ceremonies.registered(answer, challenge)
    cookie = secrets.token_urlsafe(32)
    command = RegisterPasskey(
        invitation_id=invitation.id,
        digest=public_digest(CredentialKind.PASSKEY, passkey_id),
        passkey=passkey,
        session_digest=digest_of(cookie.encode()),
    )
    return await _logged_in(request, command, client, cookie)


async def _begin_login(request: Request) -> Response:
    challenge = await _new_challenge(request, _LOGIN)
    options = (await _ceremonies(request)).login_options(challenge)
    return JSONResponse({"challenge": challenge.hex(), "options": options}, headers=HEADERS)


async def _log_in(request: Request) -> Response:
    fields = await _fields(request)
    challenge = await _checked_challenge(request, fields, _LOGIN)
    ceremonies, answer = await _ceremonies(request), _field(fields, "answer", dict)
    login = await _find(request, CredentialKind.PASSKEY, ceremonies.passkey_id(answer))
    if login is None or login.credential is None or login.credential.passkey is None:
        raise passkey_is_unknown()
    cookie = secrets.token_urlsafe(32)
    command = UsePasskey(
        passkey_id=login.credential.id,
        challenge=challenge[_TIME_BYTES:][:_NONCE_BYTES].hex(),
        expires_at_ms=int.from_bytes(challenge[:_TIME_BYTES]),
        sign_count=ceremonies.verified(answer, login.credential.passkey, challenge),
        session_digest=digest_of(cookie.encode()),
    )
    return await _logged_in(request, command, login.caller, cookie)


ROUTES = (
    Route(INVITATION_PATH, _show_invitation),
    Route(f"{STEPS}register/begin", _begin_registration, methods=["POST"]),
    Route(f"{STEPS}register", _register, methods=["POST"]),
    Route(f"{STEPS}login/begin", _begin_login, methods=["POST"]),
    Route(f"{STEPS}login", _log_in, methods=["POST"]),
)


async def _logged_in(
    request: Request, command: RegisterPasskey | UsePasskey, client: Peer, cookie: str
) -> Response:
    """Carry out the command, and answer with the cookie of its session."""
    backend = backend_of(request)
    # With a name, the command is repeated if the leader changes, and still carried out only once.
    own_id = ClientId(digest_id("passkey", command.session_digest))
    name = log_entry.Request(client=own_id, sequence=1, opened_at=backend.view.index)
    outcome = await backend.manager.proposals.submit(encode_command(command), name, client.name)
    if outcome.error is not None:
        raise outcome.error
    response = JSONResponse({}, headers=HEADERS)
    set_cookie(request, response, cookie, SESSION_MS // 1_000)
    return response


async def _ceremonies(request: Request) -> Ceremonies:
    await asyncio.to_thread(lambda: Ceremonies)  # the import would hold the loop
    return Ceremonies(request.state.entry.dashboard, request.state.origins)


async def _find(request: Request, kind: CredentialKind, presented: bytes) -> Login | None:
    digest = public_digest(kind, presented)
    login: Login | None = await request.state.credentials.login_by_digest(digest, {kind})
    return login


async def _invited(request: Request, fields: dict[str, Any]) -> tuple[Peer, Credential]:
    """Return the invited client, and its invitation. Raises `Denied`."""
    secret = _field(fields, "invitation", str).encode(errors="replace")
    login = await _find(request, CredentialKind.INVITATION, secret)
    if login is None or login.credential is None:
        raise invitation_is_over()
    return login.caller, login.credential


async def _fields(request: Request) -> dict[str, Any]:
    """Return the JSON object in the body. Raises `Invalid`."""
    with suppress(TimeoutError, ClientDisconnect, ValueError, RecursionError):
        async with asyncio.timeout(BODY_S):
            fields = json.loads(await body_of(request, MAX_BYTES))
        if isinstance(fields, dict):
            return fields
    raise Invalid(f"the body must be a JSON object, and arrive within {BODY_S:g} s")


def _field[T](fields: dict[str, Any], key: str, kind: type[T]) -> T:
    if not isinstance(value := fields.get(key), kind):
        raise Invalid(f"the body lacks `{key}`")
    return value


# --- challenges: the time of expiry, a nonce, and the signature of both ---------------------------


async def _new_challenge(request: Request, purpose: str) -> bytes:
    expires_at_ms = backend_of(request).manager.proposals.log_time_ms() + CHALLENGE_MS
    content = expires_at_ms.to_bytes(_TIME_BYTES) + secrets.token_bytes(_NONCE_BYTES)
    return await _signed(request, content, purpose)


async def _checked_challenge(request: Request, fields: dict[str, Any], purpose: str) -> bytes:
    """Return the step's challenge. Raises `Denied` unless a manager has made it lately."""
    try:
        challenge = bytes.fromhex(_field(fields, "challenge", str))
    except ValueError:
        raise challenge_is_over() from None
    right = await _signed(request, challenge[: _TIME_BYTES + _NONCE_BYTES], purpose)
    now_ms = backend_of(request).manager.proposals.log_time_ms()
    expires_at_ms = int.from_bytes(challenge[:_TIME_BYTES])
    if not (hmac.compare_digest(challenge, right) and is_current(expires_at_ms, now_ms)):
        raise challenge_is_over()
    return challenge


async def _signed(request: Request, content: bytes, purpose: str) -> bytes:
    key = await backend_of(request).manager.encryption.derived(b"passkey logins")
    return content + hmac.digest(key, content + purpose.encode(), "sha256")
