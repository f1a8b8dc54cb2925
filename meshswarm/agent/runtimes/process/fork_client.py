"""Start `fork_server` for the agent when it is needed, and send it requests.

With systemd and cgroups of version 2, the server gets a scope, which is a unit of its own. So the
tasks are not in the node's unit. A stop of the node does not touch them, and systemd can restart
the node: the node's unit needs a cgroup without limits below it, or systemd ends it with
219/CGROUP.
"""

import contextlib
import errno
import json
import logging
import os
import resource
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path

from meshswarm.agent.runtimes.process import cgroup

log = logging.getLogger(__name__)

PROGRAM = str(Path(__file__).with_name("fork_server.py"))

SYSTEMD = Path("/run/systemd/system")
"""A directory that exists if systemd runs the host, see sd_booted(3)."""

SCOPED = (
    "systemd-run",
    "--scope",
    "--quiet",
    "--collect",
    "--description=processes of a meshswarm node",
    "--property=Delegate=yes",
    "--property=TasksMax=infinity",
    "--property=Before=meshswarm.service",
)
"""Runs a command in a new scope, which the command may divide. A shutdown stops units in the
reverse of their order, so the scope lasts until the node has ended."""

DESCRIPTORS = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""The limit of open files with which this process started. Tasks get the same."""

BEGIN_TIMEOUT_S = 10.0
"""How long to wait from a request until its command is executed."""

TITLE_LENGTH = 64
"""Extra bytes in the server's command line, as space for the names that the keepers give
themselves."""


class Spawner:
    """Starts commands that are not children of the agent. Its methods block, so call them in
    threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._server: int | None = None
        """The agent's end of the server's socket."""
        self._scope: Path | None = None

    def __del__(self) -> None:
        self.close()

    def spawn(
        self, name: str, *, launch: int, life: int, outputs: tuple[int, int], on_leash: bool = False
    ) -> None:
        """Start the command in the file `launch`; return once it is executed or could not be.

        `life` gets the lines of `task_dir.Life`. `name` is shown by `ps`. A command `on_leash` is
        killed when the other end of `life`, a socket, is closed. Raises OSError.
        """
        request = json.dumps({"name": name[:TITLE_LENGTH], "on_leash": on_leash}).encode()
        descriptors = (launch, life, *outputs)
        if not self._is_carried_out(request, descriptors):  # the server was killed before
            self._is_carried_out(request, descriptors)

    def _is_carried_out(self, request: bytes, descriptors: tuple[int, ...]) -> bool:
        """Send the request, and wait until its command is executed or could not be.

        Return False if the server has ended without looking at the request.
        """
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            try:
                self._send(request, (*descriptors, writer))
            finally:
                os.close(writer)
            closed = select.poll()
            closed.register(reader, 0)  # reports when all copies of the other end are closed
            closed.poll(BEGIN_TIMEOUT_S * 1_000)
            try:
                return bool(os.read(reader, 1))
            except BlockingIOError:  # a server that does not answer may still carry it out
                return True
        finally:
            os.close(reader)

    def scope(self) -> Path | None:
        """Start the server, unless it runs, and return the cgroup that was created for tasks.

        Return None if there is no systemd with cgroups of version 2. Raise OSError if systemd did
        not create one.
        """
        with self._lock:
            if self._server is None:
                self._begin()
            if self._scope is None and _has_scopes():
                raise OSError(errno.EPERM, "systemd-run gave the node's processes no scope")
            return self._scope

    def close(self) -> None:
        """End the server. The commands that it started keep running."""
        with self._lock:
            self._end()

    def _end(self) -> None:
        if self._server is not None:
            os.close(self._server)
            self._server = None

    def _send(self, request: bytes, descriptors: tuple[int, ...]) -> None:
        with self._lock:
            if self._server is not None:
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # it was killed
                    _send(self._server, request, descriptors)
                    return
                self._end()
            _send(self._begin(), request, descriptors)

    def _begin(self) -> int:
        """Start a server, in a scope if possible."""
        try:
            self._server, scope = _begin_server(SCOPED if _has_scopes() else ())
        except OSError as error:
            if not _has_scopes():
                raise
            log.warning("processes start without a scope, and cannot have limits: %s", error)
            self._server, scope = _begin_server(())
        self._scope = None if scope == "-" else Path(scope)
        return self._server


def allow_many_descriptors() -> None:
    """Let this process open as many files as the system allows.

    Each running task takes one, and a shell allows a node only 1,024. Tasks keep the original
    limit, because some programs fail with a larger one (select(2)).
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _has_scopes() -> bool:
    return os.geteuid() == 0 and SYSTEMD.is_dir() and cgroup.is_version_2()


def _send(server: int, request: bytes, descriptors: tuple[int, ...]) -> None:
    with socket.socket(fileno=os.dup(server)) as requests:
        socket.send_fds(requests, [request], descriptors)


def _begin_server(prefix: Sequence[str]) -> tuple[int, str]:
    """Start a server with this command; return our end of its socket, and its scope or `-`."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with contextlib.ExitStack() as unless_ready:
        unless_ready.callback(ours.close)
        with theirs:
            given = [str(theirs.fileno()), str(DESCRIPTORS)]
            python = [sys.executable, "-I", "-S", PROGRAM]
            done = subprocess.run(
                [*prefix, *python, *given, str(int(bool(prefix))), " " * TITLE_LENGTH],
                pass_fds=(theirs.fileno(),),
                stdin=subprocess.DEVNULL,
                env={"PATH": os.defpath},
                cwd="/",
                start_new_session=True,
                check=False,
            )
        if done.returncode:
            command = (prefix or python)[0]
            raise OSError(errno.ECHILD, f"{command} ended with exit code {done.returncode}")
        ours.settimeout(BEGIN_TIMEOUT_S)
        scope = ours.recv(4096).decode()
        ours.setblocking(True)
        unless_ready.pop_all()
        return ours.detach(), scope
