"""Define how an agent finds its netserver and talks to it: the directory, and the calls."""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path

from meshswarm.agent.network.netserver.sockets import closed_on_error, read_exactly
from meshswarm.agent.runtimes import procfs
from meshswarm.formats import codec
from meshswarm.model.network import Protocol
from meshswarm.network.served import Served

# --- the directory --------------------------------------------------------------------------------
# The netserver's directory, by which a later agent finds the process.
#
# process   one line: PID START BOOT_ID RELEASE
# socket    takes the agent's requests
# log       warnings and errors

KILL_S = 5.0
"""How long to wait for the end of a killed netserver."""

MAX_LOG_BYTES = 1024 * 1024


class Directory:
    """The files of the netserver that belongs to an agent's data directory.

    The watchdog and keepalived have the same files under other names.
    """

    def __init__(self, data_dir: Path, name: str = "netserver") -> None:
        self.path = data_dir.absolute() / name
        self.log = self.path / "log"
        self._process = self.path / "process"

    def note(self, pid: int, release: str) -> None:
        """Name this process as the netserver, unless it has ended."""
        if mark := procfs.mark_of(pid):
            temporary = self._process.with_suffix(".new")
            temporary.write_text(f"{pid} {mark.start} {procfs.boot_id()} {release}\n")
            temporary.replace(self._process)

    def noted(self) -> tuple[procfs.Mark, str] | None:
        """Return the process that was named since the host's boot, and its release."""
        try:
            pid, start, boot_id, release, *_ = self._process.read_text().split()
            mark = procfs.Mark(int(pid), int(start))
        except FileNotFoundError, NotADirectoryError, ValueError:
            return None
        return (mark, release) if boot_id == procfs.boot_id() else None

    def running_release(self) -> str | None:
        """Return the release of the netserver; None if no netserver runs."""
        noted = self.noted()
        return noted[1] if noted and noted[0].is_alive else None

    def kill(self) -> None:
        """End the netserver, if one runs, and remove its socket."""
        if self.noted() is not None:
            self.end_process()
            (self.path / "socket").unlink(missing_ok=True)

    def end_process(self) -> None:
        """End the netserver, if one runs, and wait until its ports are free."""
        noted = self.noted()
        if noted is None:
            return
        mark, _ = noted
        if procfs.send(mark, signal.SIGKILL):
            procfs.await_end([mark], KILL_S)
            with contextlib.suppress(ChildProcessError):  # it is our child if we are process 1
                os.waitpid(mark.pid, os.WNOHANG)
        self._process.unlink(missing_ok=True)

    def listen(self) -> socket.socket:
        """Create the directory, which only our user may enter, and a new socket in it."""
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.trim_log()
        (self.path / "socket").unlink(missing_ok=True)
        with self._address() as address, closed_on_error(socket.AF_UNIX) as listener:
            listener.bind(address)
            listener.listen()
            return listener

    def connect(self) -> socket.socket:
        """Return a connection to the netserver. This never waits."""
        with self._address() as address, closed_on_error(socket.AF_UNIX) as connection:
            try:
                connection.connect(address)
            except BlockingIOError as error:
                raise ConnectionRefusedError("it accepts no connections") from error
            return connection

    @contextlib.contextmanager
    def _address(self) -> Iterator[str]:
        """Yield a short path of the socket: an address has at most 107 bytes."""
        descriptor = os.open(self.path, os.O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{descriptor}/socket"
        finally:
            os.close(descriptor)

    def trim_log(self) -> None:
        """Empty the log if it has grown too large."""
        with contextlib.suppress(FileNotFoundError):
            if self.log.stat().st_size > MAX_LOG_BYTES:
                os.truncate(self.log, 0)

    def last_words(self) -> str:
        """Return the last line of the log; empty if there is no log."""
        try:
            return self.log.read_text(errors="replace").strip().rpartition("\n")[2][:300]
        except FileNotFoundError:
            return ""


# --- the calls ------------------------------------------------------------------------------------
# Each connection carries one request and one answer. A message is its length in four bytes, then
# CBOR. A request is a `Served`, or empty if that has not changed. The answer lists the taken ports.
# Both ends always run the same release.

MAX_BYTES = 256 * 1024 * 1024

Taken = Mapping[tuple[int, Protocol], str]
"""The ports that cannot be listened on, each with the system's reason."""


async def send(connection: socket.socket, data: bytes) -> None:
    """Send one message."""
    await asyncio.get_running_loop().sock_sendall(connection, len(data).to_bytes(4) + data)


async def receive(connection: socket.socket) -> bytes:
    """Return the next message; raises `ConnectionError` or `Undecodable`."""
    length = int.from_bytes(await read_exactly(connection, 4))
    if length > MAX_BYTES:
        raise codec.Undecodable(f"a message of {length} bytes is too large")
    return await read_exactly(connection, length)


def encode_served(served: Served) -> bytes:
    """Return a request. Canonical CBOR would lose the order of an asker's networks."""
    return codec.dumps_in_order(codec.unstructure(served))


def encode_taken(taken: Taken) -> bytes:
    """Return an answer."""
    return codec.dumps([[port, protocol.value, why] for (port, protocol), why in taken.items()])


def decode_taken(data: bytes) -> Taken:
    """Return the content of an answer; raises `Undecodable`."""
    rows = codec.structure(codec.loads(data), list[tuple[int, Protocol, str]])
    return {(port, protocol): why for port, protocol, why in rows}
