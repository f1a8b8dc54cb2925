"""Dial one lane to a peer and keep it connected: a DEALER socket, its monitor, and the channel on
top.

libzmq reconnects after a lost connection, but not after a refusal or a protocol error; and after a
failed handshake it tries again ten times a second. So a failed handshake closes the socket, and a
new one is dialed a little later. libzmq also does not know when a peer has returned during its
pause between two attempts; a new socket does not wait for the end of that pause.
"""

from collections.abc import Sequence

import zmq

from meshswarm.errors import Invalid, MeshswarmError, Unavailable
from meshswarm.mesh.channel import LAST_WORDS_S, Channel
from meshswarm.mesh.frames import RoutingId, Type
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.name_resolution import NameResolver
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent, SocketReader
from meshswarm.mesh.sockets import (
    HANDSHAKE_FAILURES,
    PAUSES,
    Context,
    Happening,
    dialing_socket,
    endpoint_of,
    happening_of,
    monitor_of,
)

_REASONS = {
    Happening.REFUSED: "refused: our key is not in its list",
    Happening.BROKE_OFF: "no handshake: it hangs, has stopped, or has another key than expected",
    Happening.BAD_PROTOCOL: "it is not a meshswarm node, or has another key than expected",
}


class Pause:
    """Knows whether libzmq pauses between two attempts although the peer has returned."""

    def __init__(self) -> None:
        self._pauses = False
        self._is_there = False

    @property
    def is_vain(self) -> bool:
        """Return whether to dial again instead of waiting."""
        return self._pauses and self._is_there

    def heard(self) -> None:
        """Note that the peer dialed us."""
        self._is_there = True

    def happened(self, happening: Happening) -> None:
        """Note an event of the monitor.

        A peer that was connected may be gone when the connection ends.
        """
        self._pauses = happening in PAUSES
        if happening is Happening.SUCCEEDED:
            self._is_there = False


class Dialer:
    """Keeps `channel` connected to `standing.peer`, whose address must be known."""

    def __init__(
        self,
        site: SharedState,
        context: Context,
        keys: KeyPair,
        names: NameResolver,
        standing: PeerStanding,
        lane: Lane,
        nonce: str,
    ) -> None:
        self._site = site
        self._context = context
        self._keys = keys
        self._names = names
        self._peer = standing.peer
        self._name = RoutingId(site.id, lane, site.incarnation, nonce).to_bytes()
        self._pumps: tuple[SocketReader, SocketReader] | None = None
        self._dialed: str | None = None
        """The numeric address that was dialed last."""
        self._redial_at = 0.0
        self._pause = Pause()
        self._needs_greeting = False
        self.channel = Channel(site, standing, lane, _send_nothing)
        self._dial()

    def tick(self, now: float) -> None:
        """Read events that a wake-up may have missed, and dial again if that is due."""
        if self._pumps is None:
            if now >= self._redial_at:
                self._dial()
            return
        for pump in self._pumps:
            pump.drain()
        if self._needs_greeting:
            self._greet()
        elif not self.channel.is_up and now >= self._redial_at:
            self._hang_up()
            self._dial()
        self.channel.tick(now)

    def heard_elsewhere(self) -> None:
        """Note that the peer has just dialed us, and dial it at once instead of waiting for
        libzmq's next attempt.

        If an attempt is under way and fails, the next one follows at once too.
        """
        self._pause.heard()
        self._end_vain_pause()

    def name_answered(self) -> None:
        """Dial again if the peer's name no longer stands for the address that is being tried."""
        address = self._peer.address
        if self.channel.is_up or self._needs_greeting or address is None:
            return
        if not self._names.is_known(address, self._dialed):
            self._hang_up()
            self._dial()

    def close(self) -> None:
        """End the channel and its sockets."""
        self.channel.close()
        self._hang_up()

    def dismiss(self, error: MeshswarmError) -> None:
        """Answer all open requests of the peer with `error`, and close."""
        self.channel.dismiss(error)
        self._hang_up(LAST_WORDS_S)

    def _end_vain_pause(self) -> None:
        """Dial again if libzmq pauses in vain."""
        if self._pause.is_vain:
            self._hang_up()
            self._dial()

    def _dial(self) -> None:
        limits, address = self._site.limits, self._peer.address
        if address is None:
            raise Unavailable(f"{self._peer.name} has no address: it only dials out")
        self._dialed = self._names.numeric(address)
        if self._dialed is None:
            self._names.refresh(address)
            self._redial_at = self._site.now() + limits.redial_s
            self.channel.last_error = self._names.trouble(address)
            return
        socket = dialing_socket(
            self._context, self._keys, self._peer.public_key, self._name, self.channel.lane, limits
        )
        turn = limits.messages_per_turn
        monitor = SocketReader(monitor_of(socket), self._on_event, messages_per_turn=turn)
        pump = SocketReader(
            socket,
            self._on_message,
            messages_per_turn=turn,
            frames_max=limits.payloads_max + 1,
            after_turn=self._site.end_turn,
        )
        self._pumps = (monitor, pump)
        self.channel.outlet.send = pump.send
        self._redial_at = self._site.now() + limits.stuck_s
        try:
            socket.connect(endpoint_of(socket, self._dialed))
        except zmq.ZMQError as error:
            self._hang_up()
            raise Invalid(
                f"not an address to dial: {address!r} ({error.strerror})",
                where=f"peer {self._peer.name}",
                hint='an address is "HOST:PORT"',
            ) from error

    def _hang_up(self, linger_s: float = 0.0) -> None:
        self._needs_greeting = False
        self._pause = Pause()
        if self._pumps is not None:
            monitor, pump = self._pumps
            self._pumps = None
            pump.socket.disable_monitor()
            monitor.close()
            pump.close(linger_s)

    def _on_message(self, _: zmq.Frame, frames: list[bytes]) -> None:
        self.channel.receive(frames)

    def _on_event(self, _: zmq.Frame, frames: list[bytes]) -> None:
        happening = happening_of(frames)
        if happening is None:
            return
        self._redial_at = self._site.now() + self._site.limits.stuck_s
        self._pause.happened(happening)
        self._note_address(happening)
        if happening in (Happening.DISCONNECTED, Happening.SUCCEEDED):
            self._needs_greeting = False
            if self.channel.is_up:
                self.channel.lost("the connection was lost")
                self._site.lost(self._peer)
        if happening is Happening.SUCCEEDED:
            self._greet()
        elif happening in HANDSHAKE_FAILURES:
            self._hang_up()
            self._redial_at = self._site.now() + self._site.limits.redial_s
            reason = _REASONS[happening]
            self._site.faults.note(DropCause.FAILED_HANDSHAKE, self._peer.name, reason)
            if happening is Happening.REFUSED:
                self.channel.key_refused(reason)
            else:
                self.channel.last_error = reason
        else:
            self._end_vain_pause()

    def _note_address(self, happening: Happening) -> None:
        """Tell `names` whether the dialed address works; dial the next one if it does not."""
        address, dialed = self._peer.address, self._dialed
        if address is None or dialed is None:
            return
        if happening is Happening.SUCCEEDED:
            self._names.worked(address, dialed)
        elif happening is Happening.DISCONNECTED:
            self._names.refresh(address)
        elif happening is Happening.PAUSED or happening in HANDSHAKE_FAILURES:
            self.channel.last_error = self.channel.last_error or "nobody answers"
            self._names.failed(address, dialed)
            if self._names.numeric(address) != dialed:
                self._hang_up()
                self._redial_at = self._site.now() + self._site.limits.reconnect_s

    def _greet(self) -> None:
        """Send HELLO before anything else on a new connection."""
        self.channel.outlet.open()
        self._needs_greeting = self.channel.outlet.offer(Type.HELLO) is not Sent.OK
        if self._needs_greeting:
            self.channel.outlet.close()  # libzmq has not attached the connection yet, or it is gone
        else:
            self.channel.connected()


def _send_nothing(_: Sequence[bytes]) -> Sent:
    return Sent.GONE
