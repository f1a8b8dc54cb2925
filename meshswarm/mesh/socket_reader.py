"""Read a ZeroMQ socket from the event loop.

The file descriptor of a ZeroMQ socket only signals that something changed, and any send or receive
may consume the signal (zmq_getsockopt(3), ZMQ_FD). So when the descriptor wakes us, we read as long
as ZMQ_EVENTS shows a message, and we check ZMQ_EVENTS after every send. Its answer is reliable,
since libzmq first processes its pending commands. A slow poll by the endpoint is the safety net.
Reading until EAGAIN instead would cost an exception each time, and `zmq.asyncio` creates a future
for every call, at less than half the throughput.

A check of ZMQ_EVENTS costs as much as reading a frame, so needless checks are avoided. After a
wake-up the first message is read without a check, since there nearly always is one. One check after
a batch covers everything that was sent during the batch. If the last message came alone, the next
one probably does too, so its turn ends before the check for another.
"""

import asyncio
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Any

import zmq

OnMessage = Callable[[zmq.Frame, list[bytes]], None]
"""Takes a message: its first frame, which has the sender's properties, and the bytes of all
frames."""

# Plain numbers, because each use of the library's enumeration members costs a microsecond.
_NOBLOCK, _SNDMORE = int(zmq.NOBLOCK), int(zmq.SNDMORE)
_EVENTS, _POLLIN, _POLLOUT = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.POLLOUT)


class Sent(Enum):
    """The result of sending a message without waiting."""

    OK = "ok"
    BUSY = "busy"
    GONE = "gone"


class SocketReader:
    """Passes each message of `socket` to `on_message`, which must not raise. The pump owns the
    socket.

    `after_turn` is called after each batch of messages, before the loop does anything else. Frames
    beyond `frames_max` are dropped, except for one, which shows the receiver that the message is
    too long.
    """

    def __init__(
        self,
        socket: zmq.Socket[bytes],
        on_message: OnMessage,
        *,
        messages_per_turn: int,
        frames_max: int = 16,
        after_turn: Callable[[], None] | None = None,
    ) -> None:
        self.socket = socket
        self._after_turn = after_turn
        self._on_message = on_message
        self._messages_per_turn = messages_per_turn
        self._frames_max = frames_max
        self._loop = asyncio.get_running_loop()
        self._descriptor = socket.fileno()
        # The method of the class below `zmq.Socket`, whose own method only calls it and doubles the
        # cost.
        self._send_frame = super(zmq.Socket, socket).send
        self._receive_frame = socket.recv
        self._option: Callable[[int], Any] = socket.get
        self._is_closed = False
        self._is_handing_over = False
        self._has_sent_meanwhile = False
        self._comes_alone = False
        self._drain_is_due = False
        self._loop.add_reader(self._descriptor, self._hand_over)
        self._drain_soon()

    def drain(self) -> None:
        """Read the waiting messages, at most one turn's worth; the next turn reads the rest."""
        self._drain_is_due = False
        if self._has_message():
            self._hand_over()

    def _hand_over(self) -> None:
        """Pass on the waiting messages, at most one turn's worth."""
        receive, left = self._receive_frame, self._messages_per_turn
        comes_alone, is_turn_due = self._comes_alone, False
        self._is_handing_over = True
        try:
            while left:
                try:
                    first = frame = receive(_NOBLOCK, False)
                except zmq.Again:
                    break  # another signal: a connection came or went, or a queue has space
                frames = [first.bytes]
                while frame.more:
                    frame = receive(_NOBLOCK, False)
                    if len(frames) <= self._frames_max:
                        frames.append(frame.bytes)
                left -= 1
                self._on_message(first, frames)
                is_turn_due = not comes_alone
                if comes_alone:
                    comes_alone = False
                    self._end_turn()
                if self._is_closed or not self._option(_EVENTS) & _POLLIN:
                    break
            else:
                self._drain_soon()
            self._comes_alone = left >= self._messages_per_turn - 1
            if is_turn_due:
                self._has_sent_meanwhile = False
                self._end_turn()
                if self._has_sent_meanwhile and self._has_message():
                    self._drain_soon()
        finally:
            self._is_handing_over = False

    def _end_turn(self) -> None:
        if self._after_turn is not None:
            self._after_turn()

    def send(
        self, frames: Sequence[bytes], to: bytes | None = None, *, is_second_try: bool = False
    ) -> Sent:
        """Send all of `frames` or nothing, without waiting. A ROUTER needs the receiver in `to`."""
        if self._is_closed:
            return Sent.GONE
        send, sent = self._send_frame, Sent.OK
        try:
            if to is not None:
                send(to, _NOBLOCK | _SNDMORE)
            for frame in frames[:-1]:
                send(frame, _NOBLOCK | _SNDMORE)
            send(frames[-1], _NOBLOCK)
        except zmq.Again:
            # libzmq processes its commands only now and then while sending. Reading EVENTS makes it
            # do so, and may show that the peer has space or is connected.
            if not is_second_try and self._option(_EVENTS) & _POLLOUT:
                return self.send(frames, to, is_second_try=True)
            sent = Sent.BUSY
        except zmq.ZMQError as error:
            if error.errno != zmq.EHOSTUNREACH:
                raise
            sent = Sent.GONE
        if self._is_handing_over:
            self._has_sent_meanwhile = True
        elif not self._drain_is_due and self._option(_EVENTS) & _POLLIN:
            self._drain_soon()
        return sent

    def close(self, linger_s: float = 0.0) -> None:
        """Stop reading and close the socket. Further calls have no effect.

        What was sent before has `linger_s` seconds to leave.
        """
        if not self._is_closed:
            self._is_closed = True
            self._loop.remove_reader(self._descriptor)
            self.socket.close(linger=round(1_000 * linger_s))

    def _has_message(self) -> bool:
        """Return whether a message waits. The descriptor may no longer signal it."""
        return not self._is_closed and bool(self._option(_EVENTS) & _POLLIN)

    def _drain_soon(self) -> None:
        if not self._drain_is_due:
            self._drain_is_due = True
            self._loop.call_soon(self.drain)
