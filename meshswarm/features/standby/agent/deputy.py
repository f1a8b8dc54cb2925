"""The deputy: a process that exchanges promises, and renews leases, while its node is stopped.

A restart may fail, and then nobody is left to hand a group over. A takeover would lose all writes
since the stop. So the tasks serve on, uncopied, until the node returns or a user asks for the
takeover. The deputy decides nothing, and the next node ends it before it promises anything itself.
"""

import asyncio
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.fence.host_fence import HostFence
from meshswarm.agent.fence.interface import Fence, Leased
from meshswarm.agent.fence.watchdog import detach
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.network.netserver_client import start_apart
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.saved.state_file import ContactFile
from meshswarm.features.standby.agent.promises import Datagrams, Promises
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.formats.encryption.pair_box import PairBox
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.ids import NodeId, node_id_of
from meshswarm.mesh.keys import KeyPair, raw
from meshswarm.model.network import STANDBY_PORT
from meshswarm.model.volume_group import GroupPeer, VolumeGroup
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.assignments import GroupAssignment

log = logging.getLogger(__name__)

ROUND_S = 1.0

_SCOPED = ("systemd-run", "--scope", "--quiet", "--collect", "--description=meshswarm's deputy")
"""The scope must not be ordered with the node's unit, or its start would wait for the node's
end."""


@frozen(kw_only=True)
class Charge:
    """The volume groups of a node that stops."""

    node_id: NodeId
    incarnation: int
    rows: dict[str, VolumeGroup]
    tasks: dict[str, list[Leased]]
    """The running tasks of each group. Other tasks with a lease have the key "", and no renewal."""


async def stand_in(
    charge: Charge, datagrams: Datagrams, fence: Fence, boot_ms: Callable[[], int], folder: Path
) -> None:
    """Work until all leases have run out, and no primary asks for promises any more."""
    promises = Promises(charge.node_id, charge.incarnation, lambda: charge.rows, boot_ms, datagrams)
    promises.is_deputy = True
    while True:
        promises.ask()
        await asyncio.sleep(ROUND_S)
        tasks = [
            evolve(
                leased,
                until_ms=max(leased.until_ms, promises.renewed_ms.get(key, 0) + leased.lease_ms),
            )
            for key, some in charge.tasks.items()
            for leased in some
            if not fence.has_cut(leased.task_id)
        ]
        is_asked = any(promises.binding_ms(key) for key in charge.rows)
        if not is_asked and all(leased.until_ms <= boot_ms() for leased in tasks):
            return
        try:
            await fence.hold(tasks, ())
            for key, at_ms in promises.renewed_ms.items():
                ContactFile(folder / f"{key}.renewed").save(at_ms)
        except OSError as error:
            log.warning("cannot renew the leases: %s", error)


def dismiss(data_dir: Path) -> None:
    """End the deputy of the agent with this data directory, if one runs."""
    Directory(data_dir, "deputy").kill()


def appoint(data_dir: Path, charge: Charge, keys: KeyPair, permits: Path) -> None:
    """Start a deputy, which begins its work when this process ends. Blocks."""
    directory = Directory(data_dir, "deputy")
    try:
        directory.path.mkdir(mode=0o700, exist_ok=True)
        with os.fdopen(memfd_create("charge", 0), "w+b", 0) as file:
            file.write(codec.encode((charge, keys), tuple[Charge, KeyPair]))
            arguments = (str(data_dir.absolute()), str(file.fileno()), str(os.getpid()))
            command = [sys.executable, "-P", "-m", __name__, *arguments, str(permits.absolute())]
            start_apart(command, [file.fileno()], directory, _SCOPED)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("tasks with a standby stop unless this node returns soon: %s", error)


async def _serve(data_dir: Path, charge: Charge, keys: KeyPair, permits: Path) -> None:
    folder, fence = data_dir / "standby", HostFence(data_dir, "", permits)
    datagrams = OverlayDatagrams(keys, folder / "peers", lambda is_needed: None)
    async with asyncio.TaskGroup() as group:
        receiving = group.create_task(datagrams.run(), name="datagrams")
        await stand_in(charge, datagrams, fence, procfs.boot_ms, folder)
        receiving.cancel()


def main() -> None:
    """Start a deputy in a session of its own, print its process id, and end.

    The arguments are the agent's data directory, the descriptor of the charge, the node's pid, and
    the folder of the start permits.
    """
    node = procfs.mark_of(int(sys.argv[3]))
    with open(int(sys.argv[2]), "rb") as file:
        file.seek(0)
        charge, keys = codec.decode(file.read(), tuple[Charge, KeyPair])
    detach()
    while node is not None and node.is_alive:
        procfs.await_end([node], ROUND_S)
    asyncio.run(_serve(Path(sys.argv[1]), charge, keys, Path(sys.argv[4])))


# --- promises as UDP datagrams between the nodes' addresses in the overlay ------------------------
# No firewall needs a rule for them. Both nodes of a pair keep sending from the same port, so each
# host takes what arrives for an answer. A datagram is its sender's public key, and a box that only
# the two nodes can make and open.

KNOCK_S = 2.0
"""The time between two empty datagrams to each peer. A kernel forgets a flow after 30 s."""

_IP_FREEBIND = 15
"""Lets a socket have an address before the host has it."""


class OverlayDatagrams:
    """One node's end. The file `path` keeps its peers for a start without a manager.

    `need_overlay` is told whether the node has peers.
    """

    def __init__(
        self,
        keys: KeyPair,
        path: Path,
        need_overlay: Callable[[bool], None],
        port: int = STANDBY_PORT,
    ) -> None:
        self.on_message: Callable[[NodeId, bytes], None] = lambda sender, data: None
        self._keys, self._path, self._need_overlay, self._port = keys, path, need_overlay, port
        self._socket: socket.socket | None = None
        self._is_changed = asyncio.Event()
        self._saved: list[GroupPeer] = []
        try:
            self._saved = codec.decode(path.read_bytes(), list[GroupPeer], lenient=True)
        except FileNotFoundError:
            pass
        except (OSError, codec.Undecodable) as error:
            log.warning("cannot read the peers of the volume groups: %s", error)
        self._know(self._saved)

    @property
    def has_peers(self) -> bool:
        """Return whether this node exchanges promises with any other."""
        return bool(self._address and self._ways)

    def take(self, groups: Sequence[GroupAssignment]) -> None:
        """Note the nodes of all volume groups that concern this node."""
        peers = sorted(
            {peer for group in groups for peer in group.peers}, key=lambda p: p.public_key
        )
        if peers != self._peers:
            self._know(peers)
            self._is_changed.set()

    def _know(self, peers: list[GroupPeer]) -> None:
        self._peers, secret = peers, raw(self._keys.secret)
        self._ways = {
            node_id_of(peer.public_key): (peer.address, PairBox(secret, raw(peer.public_key)))
            for peer in peers
        }
        self._address = self._ways.pop(self._keys.id, ("", None))[0]
        self._need_overlay(bool(self._ways))

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send a message, without waiting and without raising."""
        if node_id in self._ways:
            address, box = self._ways[node_id]
            self._send(self._keys.public + box.seal(data), address)

    def _send(self, datagram: bytes, address: str) -> None:
        if self._socket is not None:
            with suppress(OSError):  # like a datagram that is lost on its way
                self._socket.sendto(datagram, (address, self._port))

    def _receive(self, listener: socket.socket) -> None:
        try:
            datagram = listener.recv(4_096)
        except OSError:  # such as a wrong checksum
            return
        key, sealed = datagram[: len(self._keys.public)], datagram[len(self._keys.public) :]
        way = self._ways.get(sender := node_id_of(key))
        if way is not None and (data := way[1].open(sealed)) is not None:
            self.on_message(sender, data)

    async def run(self) -> None:
        """Receive messages until cancelled. Raises `OSError` if the port is taken."""
        while True:
            address, loop = self._address, asyncio.get_running_loop()
            if not address:
                await self._while_at(address)
                continue
            with socket.socket(type=socket.SOCK_DGRAM) as listener:
                listener.setblocking(False)
                listener.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
                listener.bind((address, self._port))
                self._socket = listener
                loop.add_reader(listener, self._receive, listener)
                try:
                    await self._while_at(address)
                finally:
                    loop.remove_reader(listener)
                    self._socket = None

    async def _while_at(self, own: str) -> None:
        """Keep the peers saved and their flows open, until this node gets another address."""
        while self._address == own:
            self._is_changed.clear()
            for address, _ in self._ways.values():
                self._send(b"", address)
            if (peers := self._peers) != self._saved:
                try:
                    await asyncio.to_thread(self._save, peers)
                except OSError as error:
                    log.warning("cannot save the peers of the volume groups: %s", error)
            await wait_at_most(KNOCK_S if self._peers else None, self._is_changed.wait())

    def _save(self, peers: list[GroupPeer]) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        replace_file(self._path, codec.encode(peers, list[GroupPeer]))
        self._saved = peers


if __name__ == "__main__":
    main()
