"""Listen for DNS queries inside the containers whose engine may pass none on.

Programs such as nginx are often given the engine's address as their only name server. The rules of
such a container lead that address here. Only our own queries still reach the engine.
"""

import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from meshswarm.agent.network import programs
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.sockets import Acceptor, Sender, UdpReceiver
from meshswarm.model.network import Protocol
from meshswarm.network.served import DNS_PORT, ENGINES_RESOLVER, OUTPOST, OpenNamespace


class Outpost:
    """Our sockets in the network namespace of one container. Raises `OSError`."""

    def __init__(
        self,
        namespace: OpenNamespace,
        take_datagram: Callable[[UdpReceiver, bytes, Sender], None],
        take_connection: Callable[[socket.socket, tuple[str, int]], None],
    ) -> None:
        self.inode = namespace.inode
        with ExitStack() as stack:
            self._descriptor = programs.open_namespace(namespace)
            stack.callback(os.close, self._descriptor)
            stack.callback(UdpReceiver(self._listen(Protocol.UDP), take_datagram).close)
            stack.callback(Acceptor(self._listen(Protocol.TCP), take_connection).close)
            self.close = stack.pop_all().close

    def _listen(self, protocol: Protocol) -> socket.socket:
        listen = partial(sockets.listen_at, ENGINES_RESOLVER, DNS_PORT, protocol)
        return programs.inside(self._descriptor, listen)

    def link(self, kind: int) -> socket.socket:
        """Return a new socket that can reach the engine's resolver. Raises `OSError`."""

        def bound() -> socket.socket:
            with sockets.closed_on_error(socket.AF_INET, kind) as link:
                link.bind((OUTPOST, 0))
                return link

        return programs.inside(self._descriptor, bound)
