"""Define the facts about this host that `doctor` judges, and ask for them with time limits."""

import errno
import os
import shutil
import socket
import threading
import time
from collections.abc import Callable, Mapping
from enum import Enum
from pathlib import Path

from attrs import Factory, frozen

from meshswarm.agent.runtimes.docker.engine.cli_settings import (
    USUAL_SOCKET,
    default_address,
    is_snap,
)
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import MeshswarmError
lazy from meshswarm.agent.runtimes.docker.engine.calls import Engine


@frozen
class NoAnswer:
    """Stands for facts that did not come in time."""

    after_s: float


@frozen(kw_only=True)
class HostTools:
    """The tools of this host, which decide the commands in hints."""

    has_systemd: bool = True
    installer: str = "apt install"
    """The command that installs packages, or empty if it is not known."""
    kernel_options: Path | None = None
    """The file with the options of the kernel, if it is one of the usual ones."""
    user: str = "root"


@frozen(kw_only=True)
class KeyFacts:
    """The key file of the node."""

    file: Path
    problem: MeshswarmError | None = None
    """Why the key cannot be used."""
    is_of_node: bool = True
    """Whether the settings name this key for the node."""


@frozen(kw_only=True)
class DiskFacts:
    """The disk of a directory, or of the nearest directory above it that exists."""

    directory: Path
    exists: bool = True
    """Whether the directory itself exists."""
    free_bytes: int = 0
    free_files: int | None = None
    """How many more files fit. None if the file system has no such limit."""
    sync_ms: tuple[float, ...] = ()
    """The times that small synced writes took. Empty if nothing was written."""
    is_in_memory: bool = False
    problem: str = ""
    """Why the disk cannot be written or measured."""


class PortUser(Enum):
    """The process that listens on the port of the node."""

    NOBODY = "nobody"
    NODE = "node"
    OTHER = "other"


@frozen(kw_only=True)
class PeerFacts:
    """The facts that this host finds out about the address of one manager."""

    name: str
    address: str
    """`HOST:PORT` as in the settings."""
    is_own: bool = False
    is_elsewhere: bool = False
    """Whether this is the node's own address, although its host does not have it."""
    resolved: tuple[str, ...] = ()
    """The numeric addresses of the host."""
    resolve_s: float = 0.0
    resolve_problem: str = ""
    connect_problem: str = ""
    """Why nobody answered at the port. Empty if somebody did, or if nobody tried."""
    was_refused: bool = False
    """Whether the host answered that nobody listens."""


class EngineProblem(Enum):
    """Why an engine cannot be used."""

    NO_SOCKET = "no socket"
    DENIED = "denied"
    NOBODY_LISTENS = "nobody listens"
    OTHER = "other"


@frozen(kw_only=True)
class EngineFacts:
    """The container engine of this host."""

    address: str
    problem: EngineProblem | None = None
    message: str = ""
    """The words of the error."""
    is_installed: bool = True
    version: str = ""
    warnings: tuple[str, ...] = ()
    """The warnings that the engine reports of itself."""
    is_snap: bool = False


@frozen(kw_only=True)
class CgroupFacts:
    """The cgroups of this host."""

    version: int
    """1 or 2, or 0 if they are not mounted."""
    controllers: frozenset[str]
    may_limit: bool = True
    """Whether this user may create cgroups, as plain processes with limits need it."""


@frozen(kw_only=True)
class NodeFacts:
    """The settings of the node of this host, as far as `doctor` checks them."""

    name: str
    settings_file: Path
    listen: str
    is_manager: bool = True
    uses_docker: bool = True
    uses_processes: bool = False
    min_free_bytes: int = 256 << 20
    election_timeout_ms: int = 1_000
    files_on_disk: Path | None = None
    """The folder for the configs and secrets of tasks, if it is not in memory."""


@frozen(kw_only=True)
class HostFacts:
    """All facts about this host. None means that nobody asked."""

    node: NodeFacts | None = None
    settings_problem: MeshswarmError | None = None
    """Why the settings file cannot be used."""
    tools: HostTools = HostTools()
    key: KeyFacts | None = None
    pid: int | None = None
    """The process of the node, or None if it does not run."""
    port: int = 4747
    port_user: PortUser = PortUser.NOBODY
    disk: DiskFacts | NoAnswer | None = None
    peers: Mapping[str, PeerFacts | NoAnswer] = Factory(dict)
    """The managers of the settings, by `NAME (ADDRESS)`."""
    own_address: str | None = None
    """The address from which this host reaches others."""
    engine: EngineFacts | NoAnswer | None = None
    cgroups: CgroupFacts | None = None
    mirror_obstacle: str | NoAnswer | None = None
    """Why the node cannot mirror volumes, and what helps; empty if it can."""
    is_clock_kept: bool | None = None
    """Whether something keeps the clock in step. None if the kernel does not say."""


class Question[T]:
    """Calls a function in a thread of its own, from now on."""

    def __init__(self, ask: Callable[[], T], limit_s: float) -> None:
        self._ask = ask
        self._limit_s = limit_s
        self._began = time.monotonic()
        self._found: list[T] = []
        self._failed: list[BaseException] = []
        # A daemon thread: a question that hangs must not keep the program from ending.
        self._thread = threading.Thread(target=self._run, name="doctor", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._found.append(self._ask())
        except Exception as error:  # noqa: BLE001 - raised again in `answer`
            self._failed.append(error)

    def answer(self) -> T | NoAnswer:
        """Return the result, or `NoAnswer` once the time is up. Raises what the function raised."""
        self._thread.join(max(0.0, self._began + self._limit_s - time.monotonic()))
        if self._failed:
            raise self._failed[0]
        return self._found[0] if self._found else NoAnswer(self._limit_s)


# --- the engine's version and warnings ------------------------------------------------------------

UNIX = "unix://"
USUAL = USUAL_SOCKET

POOL_SIZE = 1

PROBLEMS = {
    errno.ENOENT: EngineProblem.NO_SOCKET,
    errno.ECONNREFUSED: EngineProblem.NOBODY_LISTENS,
    errno.EACCES: EngineProblem.DENIED,
    errno.EPERM: EngineProblem.DENIED,
}


def engine_facts(docker_host: str, environment: Mapping[str, str]) -> EngineFacts:
    """Return the facts about the engine at `docker_host`, or else at the default address.

    An engine that hangs delays the answer.
    """
    address = docker_host or default_address(environment)
    is_installed = shutil.which("dockerd") is not None or shutil.which("docker") is not None
    if address.startswith(UNIX) and (error := _unreachable(address.removeprefix(UNIX))):
        return EngineFacts(
            address=address,
            problem=PROBLEMS.get(error.errno or 0, EngineProblem.OTHER),
            message=os.strerror(error.errno or 0),
            is_installed=is_installed,
        )
    engine = Engine(docker_host, POOL_SIZE)
    try:
        version, traits = engine.version(), engine.traits()
        return EngineFacts(
            address=address,
            version=version,
            warnings=traits.warnings,
            is_snap=is_snap(traits.root_dir),
        )
    except RuntimeFailure as failure:
        return EngineFacts(address=address, problem=EngineProblem.OTHER, message=failure.message)
    finally:
        engine.close()


def _unreachable(path: str) -> OSError | None:
    """Return why nobody can connect to this socket, or None if it is possible."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except OSError as error:
            return error
    return None
