"""Work as the child process of a manager. `cluster.outbound.children` is the other side.

Standard input has the order as a JSON object. Each line of output is a JSON pair of a kind and a
value: `error` for a refusal, `waiting` to ask for a receipt, or a result.
"""

import json
import os
import resource
import signal
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

from meshswarm.actions.events import Tell
from meshswarm.errors import MeshswarmError, to_wire
lazy from meshswarm.client import LIMITS, Client
lazy from meshswarm.formats import codec
lazy from meshswarm.ids import ClientId, digest_id, node_id_of
lazy from meshswarm.mesh import keys
lazy from meshswarm.mesh.endpoint import Endpoint
lazy from meshswarm.mesh.peers import Peer, PeerRole
lazy from meshswarm.model.access import Access
lazy from meshswarm.model.member import Member, MemberRole

Order = dict[str, Any]


_OUT = sys.stdout


class Caller(Protocol):
    """Connects a child's work to the cluster, and passes its notices to the user."""

    def ask[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Connect, and return the result of `work`. A child can do that only once."""

    @property
    def on_notice(self) -> Tell:
        """Take the events of actions."""


def serve(results: Callable[[Order], Iterable[tuple[str, object]]]) -> None:
    """Read the order, and send its results or its refusal."""
    order = json.load(sys.stdin)
    _limit(order)
    try:
        for kind, value in results(order):
            send(kind, value)
    except MeshswarmError as error:
        send("error", to_wire(error))


def send(kind: str, value: object) -> None:
    """Send one result to the manager."""
    print(json.dumps([kind, value]), file=_OUT, flush=True)


def wait_until_taken(order: Order) -> None:
    """Block until the manager has dealt with all results so far. If it cannot, it ends us."""
    send("waiting", None)
    os.read(order["receipts"], 1)


@asynccontextmanager
async def connected(order: Order) -> AsyncIterator[Client]:
    """Yield a client of the parent process. The socket serves for one connection."""
    (manager_name, manager_key), (name, key, access) = order["manager"], order["client"]
    manager = Peer(name=manager_name, role=PeerRole.MANAGER, public_key=manager_key.encode())
    own = Endpoint(keys.generate(), name="child", incarnation=1, limits=LIMITS)
    async with own.opened(), own.link_over(socket.socket(fileno=order["socket"]), manager) as link:
        client = Client([link], ClientId(digest_id("client", os.urandom(16))), own.start)
        client.member_id = node_id_of(key.encode())
        client.stand_in = Member(
            id=client.member_id,
            name=name,
            role=MemberRole.CLIENT,
            public_key=key.encode(),
            access=codec.structure(access, Access),
        )
        try:
            yield client
        finally:
            await client.end_streams()


def _limit(order: Order) -> None:
    """Leave processor and memory to the manager, and end in time even if the manager is killed."""
    os.nice(5)
    signal.alarm(order["seconds"] + 5)
    with suppress(ValueError):  # the limit is lower already
        resource.setrlimit(resource.RLIMIT_DATA, (order["bytes"], order["bytes"]))
    with suppress(OSError):  # there is no /proc
        Path("/proc/self/oom_score_adj").write_text("1000")
