"""Let the nodes of one cluster on one host listen on the same port.

SO_REUSEPORT alone would also share the port with another cluster, or with any program of the same
user that sets the option. So a netserver joins a taken port only if its own cluster has claimed it.
"""

import contextlib
import errno
import socket

from meshswarm.agent import host_claims
from meshswarm.agent.network.netserver import sockets
from meshswarm.model.network import Protocol

LOCK_S = 1.0
"""How long to wait while another node opens the same port."""


async def listen(
    port: int, protocol: Protocol, cluster_id: str, stack: contextlib.ExitStack
) -> socket.socket:
    """Listen on a shared port, and put its claim on `stack`. Raises OSError."""
    name = f"port {port}/{protocol.value}"
    lock = await host_claims.lock(name, LOCK_S)
    if lock is None:
        raise OSError(errno.EBUSY, "Another node is opening it")
    with lock:
        if not host_claims.is_claimed(f"{name} of {cluster_id}"):
            sockets.listen(port, protocol).close()  # raises if any program has the port
        stack.enter_context(host_claims.claim(f"{name} of {cluster_id}"))
        return sockets.listen(port, protocol, is_shared=True)
