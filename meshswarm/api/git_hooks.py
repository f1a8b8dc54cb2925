"""Take the webhooks of git servers, which have a signature in place of a login.

A webhook only causes a poll. So its body never decides what is deployed, and replays are harmless.
"""

import asyncio
import binascii
import hmac
import json
import re
import secrets
import time
from collections import defaultdict

from attrs import evolve
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from meshswarm.api.backend import Backend
from meshswarm.api.credentials import unverified
from meshswarm.api.exchange import TooLarge, refusal
from meshswarm.errors import Denied, MeshswarmError
from meshswarm.features.git.leader.keys import webhook_secret
from meshswarm.model.git import HOOKS, GitSource
from meshswarm.store.lookups.git import find_source, is_followed
from meshswarm.store.topics.git import SyncSource

PATH = re.compile(rf"{HOOKS}[\w.-]+")

MAX_BYTES, BODY_S = 25 << 20, 10.0
"""The limits of a body. GitHub sends up to 25 MB."""

KEPT_BYTES = 128 << 10
"""Anybody may send a body, so a larger one is only verified, and then counts as a new commit."""

INTERVAL_S = 1.0
"""The least time between two log entries that one manager proposes for one source."""

_SIGNATURES = ("x-hub-signature-256", "x-hub-signature", "x-forgejo-signature", "x-gitea-signature")
_EVENTS = ("x-github-event", "x-forgejo-event", "x-gitea-event", "x-gitlab-event")
_PUSHES = ("push", "Push Hook", "System Hook")


class _Asker:
    """Proposes the polls of one source. A proposal serves all webhooks that came before it."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._arrived = self._served = 0
        self._next_s = 0.0
        self._error: MeshswarmError | None = None

    async def ask(self, backend: Backend, name: str) -> Response:
        number = self._arrived = self._arrived + 1
        async with self._lock:
            if number > self._served:
                await asyncio.sleep(self._next_s - time.monotonic())
                arrived, self._error = self._arrived, None
                self._next_s = time.monotonic() + INTERVAL_S
                try:
                    await backend.manager.proposals.propose(SyncSource(name=name))
                except MeshswarmError as error:
                    self._error = error
                self._served = arrived
            return refusal(self._error) if self._error else _answer(202, "the cluster polls now")


class GitHooks:
    """The webhooks of one manager."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._askers = defaultdict[str, _Asker](_Asker)
        self.route = Route(HOOKS + "{source}", self._take, methods=["POST"])

    async def _take(self, request: Request) -> Response:
        name = request.path_params["source"]
        is_current = await request.state.credentials.catch_up()
        try:
            async with asyncio.timeout(BODY_S):
                payload = await _verified(request, (await self._secret(name)).encode())
        except TimeoutError, ClientDisconnect:
            return _answer(408, f"the body of a webhook must arrive within {BODY_S:g} s")
        except Denied:
            if is_current:
                raise
            raise unverified("secret") from None
        if any(request.headers.get(event, "push") not in _PUSHES for event in _EVENTS):
            return _answer(200, "the secret is right; only pushes cause a poll")
        view = await self._backend.read()
        source = find_source(view, name)
        if not is_followed(view, source):
            return _answer(200, "the source is paused, or the cluster is on hold")
        if reason := _why_no_poll(source, payload):
            return _answer(200, reason)
        for gone in self._askers.keys() - view.git_sources.keys():
            del self._askers[gone]
        return await self._askers[name].ask(self._backend, name)

    async def _secret(self, name: str) -> str:
        """Return the source's secret. An unknown source gets a random one, by the same steps."""
        view, unknown = self._backend.view, secrets.token_hex()
        if not (view.git_sources and view.secrets_keys):  # a stranger must not cause the first key
            return unknown
        decoy = evolve(next(iter(view.git_sources.values())), id=unknown)
        source = view.git_sources.get(name, decoy)
        return await webhook_secret(self._backend.manager.encryption, source)


async def _verified(request: Request, secret: bytes) -> bytes:
    """Return the JSON of the body, or nothing if it is large. Raises `Denied` and `TooLarge`."""
    whole, kept, size = hmac.new(secret, digestmod="sha256"), bytearray(), 0
    async for piece in request.stream():
        if (size := size + len(piece)) > MAX_BYTES:
            raise TooLarge(f"the body of a webhook may have {MAX_BYTES:,} bytes at most")
        whole.update(piece)
        kept += piece[: KEPT_BYTES - len(kept)]
    payload, digests = bytes(kept) if size <= KEPT_BYTES else b"", [whole.hexdigest()]
    if payload.startswith(b"payload="):  # GitHub signs the whole form, and Gitea only its value
        # Quoted-printable has the same escapes, and `urllib` would hold up the loop with many.
        value = payload.removeprefix(b"payload=")
        payload = binascii.a2b_qp(value.translate(bytes.maketrans(b"%+", b"= ")))
        digests.append(hmac.new(secret, payload, "sha256").hexdigest())
    given = [
        request.headers.get(signature, "").removeprefix("sha256=") for signature in _SIGNATURES
    ]
    pairs = [(sent, digest.encode()) for sent in given for digest in digests]
    pairs.append((request.headers.get("x-gitlab-token", ""), secret))
    if not any(hmac.compare_digest(sent.encode(), right) for sent, right in pairs):
        raise Denied(
            "no git source has this name and this secret",
            hint="`meshswarm git keys SOURCE` shows the path and the secret of its webhook",
        )
    return payload


def _why_no_poll(source: GitSource, payload: bytes) -> str:
    """Return why the push needs no poll. In doubt it needs one, and the result is empty."""
    try:
        push = json.loads(payload)
    except ValueError, RecursionError:
        return ""
    if not (isinstance(push, dict) and "ref" in push and source.branch):
        return ""
    if push["ref"] != f"refs/heads/{source.branch}":
        return f"the source follows only the branch {source.branch}"
    return ""


def _answer(status: int, message: str) -> Response:
    return JSONResponse({"message": message}, status)
