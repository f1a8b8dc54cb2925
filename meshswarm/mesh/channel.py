"""Hold the conversation on one ordered lane to one peer, over any kind of connection.

A message is admitted if it can be read, comes from the process that it claims, and is neither
fenced nor out of date. It then goes to the half of the channel that it concerns. `dialer`,
`listener` and the loopback report when there is a connection and when it is lost.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence

from meshswarm.errors import Denied, KeyRefused, MeshswarmError, NotFound, Unavailable
from meshswarm.formats.codec import Undecodable
from meshswarm.formats.text_codes import NO_CONNECTION
from meshswarm.mesh.channel_calls import IncomingCalls, OutgoingCalls
from meshswarm.mesh.frames import BadFrame, Message, Type, decode
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.send_queue import Send, SendQueue
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState

logger = logging.getLogger(__name__)

LAST_WORDS_S = 0.1
"""The time between the last answers to a peer that may not connect any more, and the end of its
connections. ZeroMQ sends the answers meanwhile."""


class Channel:
    """The conversation on one lane.

    `send` sends frames; `on_lost` is called when the connection has ended. `claimed` is the
    incarnation in the connection's routing id, if it has one.
    """

    def __init__(
        self,
        site: SharedState,
        standing: PeerStanding,
        lane: Lane,
        send: Send,
        *,
        on_lost: Callable[[], None] | None = None,
        claimed: int | None = None,
    ) -> None:
        self.standing = standing
        self.lane = lane
        self.last_heard = site.now()
        self.answered_at = -math.inf
        """When the peer last answered a PING."""
        self.last_error: str | None = None
        self._refusal: str | None = None
        """The last error that says that the peer does not know our key."""
        self.outlet = SendQueue(site, standing, send, self.lost)
        self.asking = OutgoingCalls(site, standing, self.outlet)
        self.serving = IncomingCalls(site, standing, self.outlet)
        self._site = site
        self._on_lost = on_lost
        self._claimed = claimed
        self._newest: tuple[int, int] | None = None
        """Incarnation and sequence number of the last admitted message."""
        self._last_probe = self.last_heard
        self._waiting: set[asyncio.Future[None]] = set()
        self._takers: dict[Type, Callable[[Message], None]] = {
            Type.HELLO: self._take_hello,
            Type.PING: self._take_ping,
            Type.PONG: self._take_pong,
            Type.FENCED: self._take_fenced,
            Type.NOTIFY: self._take_notify,
            **self.serving.takers,
            **self.asking.takers,
        }
        assert len(self._takers) == len(Type), f"{len(self._takers)} of {len(Type)} types"

    @property
    def is_up(self) -> bool:
        """Return whether there is a connection, as far as we know."""
        return self.outlet.is_open

    @property
    def is_connecting(self) -> bool:
        """Return whether the channel is not connected yet and no attempt has failed."""
        return not self.is_up and self.last_error is None

    def connected(self) -> None:
        """Note that there is a connection, and wake the callers that wait for it."""
        self.outlet.open()
        self.last_error = None
        self.last_heard = self._site.now()
        for future in self._waiting:
            if not future.done():
                future.set_result(None)

    def refused(self, reason: str) -> None:
        """Note that there will be no connection, and that waiting does not help."""
        self.last_error = reason
        self._fail_waiting()

    def key_refused(self, reason: str) -> None:
        """Note that the peer refused the connection because it does not know our key."""
        self.last_error = self._refusal = reason
        self._fail_waiting()

    def lost(self, reason: str) -> None:
        """Note that the connection has ended, and end all calls and streams on it."""
        self.last_error = reason
        self.outlet.close()
        self.serving.end()
        self.asking.end(reason)
        if self._on_lost is not None:
            self._on_lost()

    def close(self) -> None:
        """End the channel for good: this endpoint closes, or the peer was removed."""
        reason = "the connection was closed on this side"
        self.refused(reason)
        self.lost(reason)

    def dismiss(self, error: MeshswarmError) -> None:
        """Answer all open requests of the peer with `error`, and end the channel for good."""
        self.serving.refuse(error)
        self.close()

    async def ready(self, timeout_s: float) -> None:
        """Wait for a connection; raise `Unavailable` if there is none in time."""
        if self.is_up:
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.add(future)
        try:
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError:
            raise self._unreachable() from None
        finally:
            self._waiting.discard(future)

    def tick(self, now: float) -> None:
        """Probe a silent peer, and give it up after a long silence."""
        limits, silent_s = self._site.limits, now - self.last_heard
        if not self.is_up or silent_s < limits.probe_s:
            return
        if silent_s > limits.silence_s:
            self.last_heard = now
            self.lost(f"nothing was heard for {silent_s:.0f} s")
        elif now - self._last_probe >= limits.probe_s:
            self._last_probe = now
            self.outlet.offer(Type.PING)

    def receive(self, frames: Sequence[bytes]) -> None:
        """Handle a message from the peer. This never raises."""
        site = self._site
        if site.is_closing:
            return
        site.messages_in += 1
        try:
            message = decode(frames, site.limits)
            if self._admits(message):
                self._takers[message.type](message)
        except (BadFrame, Undecodable) as error:
            self._site.faults.note(DropCause.BAD_FRAME, self.standing.peer.name, error.message)
        except Exception:  # no message may end the loop, whatever bug it meets
            name = self.standing.peer.name
            logger.exception("mesh message failed peer=%s lane=%s", name, self.lane.name)
            self._site.faults.note(DropCause.HANDLER_FAILED, name, "see the traceback")

    def _admits(self, message: Message) -> bool:
        """Return whether the message may be handled, and note its number."""
        standing, number = self.standing, message[1:3]
        incarnation, _ = number
        newest = self._newest
        if newest is None or newest[0] != incarnation or standing.incarnation != incarnation:
            # The message comes from another process than the last admitted one.
            if not self._admits_process(message):
                return False
            standing.incarnation = max(standing.incarnation, incarnation)
            if self._claimed is None:
                standing.at_address = standing.incarnation
        if newest is not None and number <= newest:
            what = "a message older than one seen before"
            self._site.faults.note(DropCause.STALE, standing.peer.name, what)
            return False
        self._newest = number
        self.last_heard = standing.last_heard = self._site.now()
        return True

    def _admits_process(self, message: Message) -> bool:
        """Return whether messages of this process may be handled."""
        standing, faults = self.standing, self._site.faults
        name, incarnation = standing.peer.name, message.incarnation
        if self._claimed not in (None, incarnation):
            faults.note(DropCause.SPOOFED, name, "claims another incarnation than its connection")
            return False
        if standing.is_fenced(incarnation):
            faults.note(DropCause.FENCED, name, "a message of a process that was replaced")
            if message.type is not Type.FENCED and not self._site.may_return(standing, incarnation):
                self.outlet.offer(Type.FENCED, body=standing.incarnation)
            return False
        if (
            self._claimed is None
            and standing.is_newer(incarnation)
            and self._site.has_dialed(standing.peer.id)
        ):
            # We dialed a newer process, and the known one may live elsewhere. The listener finds
            # out which of them may stay, since the newer one dials us too.
            faults.note(DropCause.TWIN, name, "another process of this node answers at its address")
            return False
        if self._claimed is not None and self._newest is None and message.type is not Type.HELLO:
            # We closed this connection, but the peer still uses it. HELLO tells the peer that its
            # open calls and streams here have ended.
            self.outlet.post(Type.HELLO)
            if not self.is_up:
                faults.note(DropCause.STALE, name, "left over from a connection that is closed")
                return False
        return True

    def _take_hello(self, _: Message) -> None:
        self.serving.end()
        self.asking.end("the peer connected again")
        self.outlet.offer(Type.PONG)

    def _take_ping(self, _: Message) -> None:
        self.outlet.offer(Type.PONG)

    def _take_pong(self, _: Message) -> None:
        """Note that the peer's process answers."""
        self.answered_at = self._site.now()

    def _take_fenced(self, message: Message) -> None:
        if isinstance(message.body, int):
            self._site.fenced(message.body, self.standing.peer)

    def _take_notify(self, message: Message) -> None:
        peer = self.standing.peer
        try:
            handler = self._site.notifies.find(message.name, peer)
        except (Denied, KeyRefused, NotFound) as error:
            self._site.faults.note(DropCause.NOT_ALLOWED, peer.name, error.message)
            return
        except Unavailable:  # it is for a manager, and this node is none, or is locked
            return
        handler(peer, message.body, message.payloads)

    def _fail_waiting(self) -> None:
        for future in self._waiting:
            if not future.done():
                future.set_exception(self._unreachable())

    def _unreachable(self) -> Unavailable:
        peer = self.standing.peer
        is_refused = self._refusal is not None and self.last_error == self._refusal
        kind = KeyRefused if is_refused else Unavailable
        return kind(
            NO_CONNECTION.format(name=peer.name) + (self.last_error or "it has not answered yet"),
            where=peer.address,
            hint=f"is its node running? `meshswarm node start` on {peer.name}",
        )
