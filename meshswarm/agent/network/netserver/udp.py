"""Forward UDP. The datagrams of one sender are a flow, which keeps its target while that exists."""

import asyncio
import errno
import socket
import time
from collections import OrderedDict

from attrs import define

from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.dialer import Dialer
from meshswarm.agent.network.netserver.sockets import Sender, UdpReceiver
from meshswarm.agent.network.netserver.targets import Target, Targets

MAX_FLOWS = 4_096
"""How many flows a node keeps. A further one replaces the flow that was idle longest."""

IDLE_S = 120.0
"""How long a flow without datagrams is kept (RFC 4787, REQ-5)."""


@define(eq=False)
class _Flow:
    receiver: UdpReceiver
    sender: Sender
    targets: Targets
    target: Target
    server: socket.socket
    used_at_s: float = 0.0


class Flows:
    """The flows of all ports."""

    def __init__(self, limit: int, dialer: Dialer | None = None) -> None:
        self._dialer = dialer or Dialer()
        self._loop = asyncio.get_running_loop()
        self._limit = limit
        self._flows: OrderedDict[tuple[UdpReceiver, Sender], _Flow] = OrderedDict()
        """In the order of their last use."""

    def take(self, targets: Targets, receiver: UdpReceiver, data: bytes, sender: Sender) -> None:
        """Pass a client's datagram on, or drop it if the port has no target for this client."""
        flow = self._flows.get((receiver, sender)) or self._open(targets, receiver, sender)
        if flow is not None:
            self._touch(flow)
            try:
                flow.server.send(data)
            except OSError as error:
                self._fail(flow, error)

    def leave_removed_targets(self) -> None:
        """End the flows whose target is gone. Their next datagrams get another target."""
        for flow in [x for x in self._flows.values() if x.target not in x.targets]:
            self._close(flow)

    def close_port(self, receiver: UdpReceiver) -> None:
        """End the flows of one port."""
        for flow in [x for x in self._flows.values() if x.receiver is receiver]:
            self._close(flow)

    def expire(self, now_s: float) -> None:
        """End the flows that have been idle for `IDLE_S`."""
        while (flow := next(iter(self._flows.values()), None)) and flow.used_at_s + IDLE_S < now_s:
            self._close(flow)

    def _open(self, targets: Targets, receiver: UdpReceiver, sender: Sender) -> _Flow | None:
        target = targets.choose(time.monotonic()) if targets.admits(sender.source[0]) else None
        if target is None:
            return None
        if len(self._flows) >= self._limit:
            self._close(next(iter(self._flows.values())))
        try:
            with self._dialer.calling(sender.source[0], target, socket.SOCK_DGRAM) as (server, to):
                server.connect(to)
        except OSError as error:
            sockets.warn("UDP port %d cannot reach %s:%d: %s", targets.port, *target, error)
            targets.avoid(target, time.monotonic())
            return None
        flow = self._flows[receiver, sender] = _Flow(receiver, sender, targets, target, server)
        self._loop.add_reader(server.fileno(), self._pass_replies, flow)
        return flow

    def _pass_replies(self, flow: _Flow) -> None:
        self._touch(flow)
        try:
            for _ in range(sockets.BATCH):
                flow.receiver.reply(flow.server.recv(sockets.DATAGRAM_BYTES), flow.sender)
        except BlockingIOError:
            return
        except OSError as error:
            self._fail(flow, error)

    def _fail(self, flow: _Flow, error: OSError) -> None:
        """Note a lost datagram, and leave the target if the fault is the target's."""
        sockets.warn("dropped a datagram for %s:%d: %s", *flow.target, error)
        if error.errno not in (errno.EAGAIN, errno.ENOBUFS, errno.EMSGSIZE):
            flow.targets.avoid(flow.target, time.monotonic())
            self._close(flow)

    def _touch(self, flow: _Flow) -> None:
        flow.used_at_s = time.monotonic()
        self._flows.move_to_end((flow.receiver, flow.sender))

    def _close(self, flow: _Flow) -> None:
        del self._flows[flow.receiver, flow.sender]
        self._loop.remove_reader(flow.server.fileno())
        flow.server.close()
