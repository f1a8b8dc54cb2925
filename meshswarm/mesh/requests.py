"""Define what handlers get and return, and find the handler for a request."""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping

from attrs import frozen

from meshswarm.errors import Denied, KeyRefused, NotFound, Unavailable
from meshswarm.formats.text_codes import UNKNOWN_METHOD
from meshswarm.mesh.peers import EVERYONE, Peer, PeerRole
from meshswarm.model.access import AccessRole, Need, check_role


@frozen
class Request:
    """A call or a stream that the authenticated `peer` asks for. `body` is a plain value."""

    peer: Peer
    method: str
    body: object = None
    payloads: tuple[bytes, ...] = ()


@frozen
class Reply:
    """The answer to a call."""

    body: object = None
    payloads: tuple[bytes, ...] = ()


@frozen
class Chunk:
    """One piece of a stream.

    In a stream of many chunks, keep each within 256 KiB: a full window of them is in memory.
    """

    body: object = None
    payloads: tuple[bytes, ...] = ()


PART_BYTES = 4 << 20
"""How large the payloads are into which a value of any size is split."""


def in_parts(data: bytes) -> tuple[bytes, ...]:
    """Return `data` as payloads: a single one, unless it is large."""
    return tuple(data[at : at + PART_BYTES] for at in range(0, len(data), PART_BYTES)) or (b"",)


def whole_of(message: Reply | Chunk) -> bytes:
    """Return the value that `in_parts` has split."""
    return message.payloads[0] if len(message.payloads) == 1 else b"".join(message.payloads)


NotifyHandler = Callable[[Peer, object, tuple[bytes, ...]], None]
CallHandler = Callable[[Request], Awaitable[Reply]]
StreamHandler = Callable[[Request], AsyncIterator[Chunk]]


class Handlers[H]:
    """The handlers of one kind by name, each with the roles that it answers."""

    def __init__(self) -> None:
        self.needs: Mapping[str, Need] = {}
        """The access that a client needs for each name; other names need the role `ADMIN`."""
        self._by_name: dict[str, tuple[H, frozenset[PeerRole]]] = {}
        self.missing: Unavailable | None = None
        """Why this node lacks the handlers of a manager. Then others may have them."""

    def add(self, name: str, handler: H, roles: Collection[PeerRole]) -> None:
        """Let `handler` answer `name`. Each name has one handler."""
        assert name not in self._by_name, f"`{name}` has a handler already"
        self._by_name[name] = (handler, frozenset(roles))

    def find(self, name: str, peer: Peer) -> H:
        """Return the handler of `name` for `peer`.

        :raises NotFound: if this node does not answer `name`.
        :raises Unavailable: if it does not, but other nodes may.
        :raises KeyRefused: if only members may use `name`, and the peer is none.
        :raises Denied: if `name` is not allowed for this peer's role, or needs another access.
        """
        if name not in self._by_name:
            if (missing := self.missing) is not None:
                raise type(missing)(missing.message, hint=missing.hint)
            method = UNKNOWN_METHOD.format(name=name)
            raise NotFound(f"this node does not answer {method}", hint="ask a manager")
        handler, roles = self._by_name[name]
        if peer.role not in EVERYONE and peer.role not in roles:
            # It may be a member that was added a moment ago, and other nodes may know it already.
            raise KeyRefused(f"`{name}` is for members, and this node does not know the key")
        if peer.role not in roles:
            allowed = ", ".join(sorted(role.value for role in roles))
            who = f"the {peer.role.value} {peer.name}"
            raise Denied(f"`{name}` is not for {who}, but for: {allowed}")
        if peer.role is PeerRole.CLIENT:
            need = self.needs.get(name) or Need(AccessRole.ADMIN, f"`{name}`")
            check_role(peer.name, peer.access, need)
        return handler
