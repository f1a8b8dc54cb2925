"""Choose ports for tests that must name a port before anything listens on it."""

import contextlib
import random
import socket

from meshswarm.agent.network.netserver import sockets
from meshswarm.model.network import Protocol


def free_port() -> int:
    """Return a port that is free for TCP and UDP, and that no other test gets.

    It is below the range from which the kernel chooses, so no connection takes it meanwhile.
    """
    while True:
        port = random.SystemRandom().randrange(10_000, 20_000)
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as reservation:
            reservation.bind(f"\0meshswarm-tests/{port}")
            for protocol in (Protocol.TCP, Protocol.UDP):
                sockets.listen(port, protocol).close()
            reservation.detach()  # it lasts as long as this process
            return port
