"""Check credentials against the state, and end open requests whose rights have ended."""

import asyncio
import hmac
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress

from meshswarm.api.access import Login
from meshswarm.api.backend import Backend
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.credential import CredentialKind, credential_id, digest_of
from meshswarm.store.handlers.credentials import holder_of
from meshswarm.store.view import Table

LOOK_S = 0.25
"""The pause between two checks of the open requests. A request that ends its own credential, such
as a logout, has this time to send its answer."""

CATCH_UP_S = 0.05
"""The least time between two questions to the leader because of unknown credentials."""

CATCH_UP_TIMEOUT_S = 3.0


def unverified(what: str) -> Unavailable:
    """Return the error for a login or secret that may be newer than this manager's state."""
    return Unavailable(
        f"this manager does not know the {what}, and cannot catch up with a leader to check it",
        hint="meshswarm cluster status",
    )


class Credentials:
    """The logins at one manager."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._open: dict[Login, set[Callable[[], None]]] = {}
        self._callers: set[Peer] = set()
        """The callers for which the backend may have a client."""
        self._next_catch_up = asyncio.Event()
        self._is_catch_up_wanted = asyncio.Event()
        self._has_asked = False
        self._catch_ups = 0
        """How often the leader's state has come."""
        self._has_new_request = asyncio.Event()

    async def run(self) -> None:
        """Watch over the open requests until cancelled."""
        async with asyncio.TaskGroup() as parts:
            parts.create_task(self._catch_up(), name="http catch-up")
            parts.create_task(self._follow_changes(), name="http rights")
            parts.create_task(self._follow_time(), name="http expiry")

    async def login(self, presented: bytes, kinds: Collection[CredentialKind]) -> Login | None:
        """Return the login for this secret or certificate; None if it is not valid.

        A credential may be so new that this manager has not heard of it yet, or may have ended
        while this manager was down. Raises `Unavailable` for an unknown one if no leader answers.
        """
        return await self.login_by_digest(digest_of(presented), kinds)

    async def login_by_digest(
        self, digest: bytes, kinds: Collection[CredentialKind]
    ) -> Login | None:
        """Return the login for the credential with this digest, as `login` does."""
        key = credential_id(digest)
        if not self._has_asked or key not in self._backend.view.credentials:
            is_current = await self.catch_up()
            if not is_current and key not in self._backend.view.credentials:
                raise unverified("login")
        login = self._login(digest)
        return login if login and login.credential and login.credential.kind in kinds else None

    async def catch_up(self) -> bool:
        """Read the leader's state at a rate that is safe for strangers. Return whether it came."""
        before = self._catch_ups
        self._is_catch_up_wanted.set()
        await self._next_catch_up.wait()
        return self._catch_ups > before

    @contextmanager
    def watching(self, login: Login, end: Callable[[], None]) -> Iterator[None]:
        """Call `end` if the login ends or its rights change while the block runs."""
        self._callers.add(login.caller)
        self._open.setdefault(login, set()).add(end)
        self._has_new_request.set()
        try:
            yield
        finally:
            ends = self._open.get(login, set())
            ends.discard(end)
            if not ends:
                self._open.pop(login, None)

    def _login(self, digest: bytes) -> Login | None:
        view, now_ms = self._backend.view, self._backend.manager.proposals.log_time_ms()
        row = view.credentials.get(credential_id(digest))
        if row is None or not hmac.compare_digest(row.digest, digest):
            return None
        if (one := holder_of(view, row, now_ms)) is None:
            return None
        role = PeerRole.CLIENT
        return Login(
            Peer(name=one.name, role=role, public_key=one.public_key, access=one.access), row
        )

    async def _catch_up(self) -> None:
        """Read the leader's state once for all who wait, however many send wrong credentials."""
        while True:
            await self._is_catch_up_wanted.wait()
            self._is_catch_up_wanted.clear()
            done, self._next_catch_up = self._next_catch_up, asyncio.Event()
            try:
                with suppress(MeshswarmError, TimeoutError):  # `catch_up` then returns False
                    async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                        await self._backend.read()
                    self._catch_ups += 1
            finally:
                self._has_asked = True
                done.set()
            await asyncio.sleep(CATCH_UP_S)

    async def _follow_changes(self) -> None:
        """End the mesh calls of callers that were revoked or got other rights."""
        with self._backend.feed.watching(frozenset({Table.MEMBERS})) as watch:
            while True:
                await watch.wait()
                members = watch.take()[0].members
                for caller in list(self._callers):
                    member = members.get(caller.id)
                    if member is None or member.is_removed or member.access != caller.access:
                        self._callers.discard(caller)
                        self._backend.forget(caller)

    async def _follow_time(self) -> None:
        """End the requests whose login no longer holds. Without open requests, sleep."""
        ended: set[Login] = set()
        while True:
            if not self._open:
                self._has_new_request.clear()
                await self._has_new_request.wait()
            await asyncio.sleep(LOOK_S)
            for login in ended:
                for end in self._open.pop(login, ()):
                    end()
            ended = {login for login in self._open if not self._holds(login)}

    def _holds(self, login: Login) -> bool:
        view, now_ms = self._backend.view, self._backend.manager.proposals.log_time_ms()
        row = view.credentials.get(login.credential.id) if login.credential else None
        holder = None if row is None else holder_of(view, row, now_ms)
        return holder is not None and holder.access == login.caller.access
