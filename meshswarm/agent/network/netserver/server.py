"""Take the agent's requests, and keep the listening sockets as the latest request says."""

import asyncio
import contextlib
import errno
import logging
import os
import resource
import socket
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from meshswarm.agent import host_claims
from meshswarm.agent.network.netserver import forwarding, sockets
from meshswarm.agent.network.netserver.directory import (
    Directory,
    Taken,
    encode_taken,
    receive,
    send,
)
from meshswarm.agent.network.netserver.forwarding import Dialer, Targets
from meshswarm.agent.network.netserver.sockets import Acceptor, UdpReceiver
from meshswarm.formats import codec
from meshswarm.model.network import Protocol
from meshswarm.network.served import Dialing, Forward, Served
lazy from meshswarm.agent.network.netserver.resolver import Resolver

log = logging.getLogger(__name__)

UPKEEP_S = 1.0
"""The time between two checks that the directory still names this process."""

REQUEST_S = 60.0
"""How long the agent may take to send a request."""

Key = tuple[int, Protocol]

LOCK_S = 1.0
"""How long to wait while another node opens the same port."""


class Ports:
    """The ports of the resolver and of the forwards."""

    def __init__(
        self, group: asyncio.TaskGroup, dns_port: int, resolver: Resolver | None = None
    ) -> None:
        # Traffic must leave descriptors for the listeners, the resolver and the agent.
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._dialer = Dialer()
        self.flows = forwarding.Flows(min(forwarding.MAX_FLOWS, descriptors // 8), self._dialer)
        limit = min(forwarding.MAX_CONNECTIONS, descriptors // 4)
        self._connections = forwarding.Connections(group, limit, self._dialer)
        self._group = group
        self._dns_port = dns_port
        self._resolver = resolver
        self._served = Served()
        self._wanted: dict[Key, Targets | Resolver] = {}
        self._clashes: Taken = {}
        self._open: dict[Key, contextlib.ExitStack] = {}

    def change(self, served: Served) -> None:
        """Take new names and targets, and close the ports that are not wanted any more."""
        before, self._served = self._served, served
        if (before.shares_ports, before.cluster_id) != (served.shares_ports, served.cluster_id):
            self.close()
        self._dialer.change(served.dialing)
        forwards = {(x.port, x.protocol): self._targets_of(x) for x in served.forwards}
        resolving = self._change_names(served)
        self._clashes = dict.fromkeys(forwards.keys() & resolving, "The node's resolver has it")
        wanted: dict[Key, Targets | Resolver] = {**forwards, **resolving}
        for key in [key for key in self._open if wanted.get(key) is not self._wanted[key]]:
            self._open.pop(key).close()
        self._wanted = wanted
        self.flows.leave_removed_targets()

    async def listen(self) -> Taken:
        """Open the wanted ports that are not open yet; return those that cannot be opened."""
        taken = dict(self._clashes)
        for key in self._wanted.keys() - self._open.keys():
            try:
                with contextlib.ExitStack() as stack:
                    await self._listen(key, stack)
                    self._open[key] = stack.pop_all()
            except OSError as error:
                taken[key] = error.strerror or str(error)
        if self._resolver is not None and (failure := self._resolver.open_outposts()):
            taken.setdefault((self._dns_port, Protocol.UDP), failure)
        return taken

    def close(self) -> None:
        """Close all ports. TCP connections go on."""
        while self._open:
            self._open.popitem()[1].close()
        self._dialer.change(Dialing())

    def _targets_of(self, forward: Forward) -> Targets:
        targets = self._wanted.get((forward.port, forward.protocol))
        if not isinstance(targets, Targets):
            return Targets(forward)
        targets.change(forward)
        return targets

    def _change_names(self, served: Served) -> Mapping[Key, Resolver]:
        """Pass the names to the resolver, and return the ports that it needs."""
        if self._resolver is None:
            if not served.zones:
                return {}
            self._resolver = Resolver(self._group)
        self._resolver.change(served)
        protocols = (Protocol.UDP, Protocol.TCP) if served.zones else ()
        return {(self._dns_port, protocol): self._resolver for protocol in protocols}

    async def _listen(self, key: Key, stack: contextlib.ExitStack) -> None:
        wanted, is_tcp = self._wanted[key], key[1] is Protocol.TCP
        if not isinstance(wanted, Targets):
            listener = sockets.listen(*key, with_ipv6=False)
            if is_tcp:
                stack.callback(Acceptor(listener, wanted.take_connection).close)
            else:
                stack.callback(UdpReceiver(listener, wanted.take_datagram).close)
            return
        if self._served.shares_ports:
            listener = await listen(*key, self._served.cluster_id, stack)
        else:
            listener = sockets.listen(*key)
        if is_tcp:
            stack.callback(Acceptor(listener, partial(self._connections.take, wanted)).close)
        else:
            receiver = UdpReceiver(listener, partial(self.flows.take, wanted))
            stack.callback(receiver.close)
            stack.callback(self.flows.close_port, receiver)


def run(data_dir: str, dns_port: int, listener: int, first: int) -> None:
    """Be the netserver until the directory names another process, or none."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with socket.socket(fileno=listener) as requests, socket.socket(fileno=first) as request:
        requests.setblocking(False)
        asyncio.run(_serve(Directory(Path(data_dir)), dns_port, requests, request))


async def _serve(
    directory: Directory, dns_port: int, requests: socket.socket, first: socket.socket
) -> None:
    async with asyncio.TaskGroup() as group:
        with contextlib.closing(Ports(group, dns_port)) as ports:
            # The agent names this process in the directory before it sends the first request.
            if await _answer(ports, first):
                group.create_task(_answer_all(ports, requests), name="requests")
                while _is_wanted(directory):
                    ports.flows.expire(time.monotonic())
                    await asyncio.sleep(UPKEEP_S)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


def _is_wanted(directory: Directory) -> bool:
    """Return whether the directory names this process, and keep its log small."""
    try:
        noted = directory.noted()
        if noted is None or noted[0].pid != os.getpid():
            return False
        directory.trim_log()
    except OSError as error:  # a failing disk must not end the traffic
        sockets.warn("cannot use %s: %s", directory.path, error)
    return True


async def _answer_all(ports: Ports, requests: socket.socket) -> None:
    """Answer requests one by one, so that an earlier one never replaces a later one."""
    while True:
        try:
            connection, _ = await asyncio.get_running_loop().sock_accept(requests)
        except OSError as error:
            sockets.warn("cannot accept a request: %s", error)
            await asyncio.sleep(sockets.PAUSE_S)
        else:
            await _answer(ports, connection)


async def _answer(ports: Ports, connection: socket.socket) -> bool:
    """Carry out one request; return whether the agent got the answer."""
    with connection:
        connection.setblocking(False)
        try:
            async with asyncio.timeout(REQUEST_S):
                request = await receive(connection)
                if len(request) >= codec.LARGE_BYTES:
                    ports.change(await asyncio.to_thread(codec.decode, request, Served))
                elif request:
                    ports.change(codec.decode(request, Served))
                await send(connection, encode_taken(await ports.listen()))
        except (OSError, codec.Undecodable) as error:
            log.warning("a request of the agent failed: %r", error)
            return False
    return True


# SO_REUSEPORT alone would also share the port with another cluster, or with any program of the same
# user that sets the option. So a netserver joins a taken port only if its own cluster has claimed
# it.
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
