"""Choose the ports for a plain process's `port_variables`.

Time passes between the choice and the moment when the process listens. So the ports come from a
range that Linux does not use for outgoing connections, and each is claimed against the other nodes
of this host.
"""

import contextlib
import errno
import random
import socket
from collections.abc import Mapping

from meshswarm.agent import host_claims
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.ids import TaskId
from meshswarm.model.network import Protocol
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason

PORTS = range(61_000, 65_536)
"""The ports above the default of `net.ipv4.ip_local_port_range`."""


class FreePorts:
    """The claims of one node's tasks. Threads may call it for different tasks at once."""

    def __init__(self) -> None:
        self._claims: dict[TaskId, contextlib.ExitStack] = {}

    def choose(self, task_id: TaskId, spec: TaskSpec) -> Mapping[int, int]:
        """Return a free port for each target that has a variable, unless `mode: host` fixes it."""
        self.release(task_id)
        fixed = {port.target for port in spec.ports if spec.host_port(port)}
        targets = sorted(set(spec.port_variables.values()) - fixed)
        if not targets:
            return {}
        with contextlib.ExitStack() as claims:
            chosen = {target: _claim_any(claims) for target in targets}
            self._claims[task_id] = claims.pop_all()
        return chosen

    def release(self, task_id: TaskId) -> None:
        """Give up the claims of a task."""
        if claims := self._claims.pop(task_id, None):
            claims.close()

    def close(self) -> None:
        """Give up all claims."""
        for task_id in list(self._claims):
            self.release(task_id)


def _claim_any(claims: contextlib.ExitStack) -> int:
    first = random.randrange(len(PORTS))
    for offset in range(len(PORTS)):
        port = PORTS[first - offset]
        try:
            if claim := host_claims.hold(f"free port {port}"):
                claims.enter_context(claim)
                if _is_free(port):
                    return port
                claim.close()
        except OSError as error:
            message = f"cannot find a free port: {error.strerror}"
            raise RuntimeFailure(Reason.START_FAILED, message) from error
    message = f"all ports from {PORTS[0]} to {PORTS[-1]} are taken on this node"
    raise RuntimeFailure(Reason.PORT_IN_USE, f"{message}: `ss -tuanp` there shows by what")


def _is_free(port: int) -> bool:
    try:
        for protocol in (Protocol.TCP, Protocol.UDP):
            sockets.listen(port, protocol).close()
        with socket.socket() as trial:  # fails while connections of an ended task linger
            trial.bind(("", port))
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
