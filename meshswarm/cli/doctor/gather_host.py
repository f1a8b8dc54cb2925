"""Gather the facts about this host. Each question has a time limit, and nothing is changed."""

import errno
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from getpass import getuser
from pathlib import Path

from attrs import evolve

from meshswarm.actions.doctor.host_checks import is_loopback
from meshswarm.actions.doctor.host_facts import (
    CgroupFacts,
    DiskFacts,
    HostFacts,
    HostTools,
    KeyFacts,
    NoAnswer,
    NodeFacts,
    PeerFacts,
    PortUser,
    Question,
    engine_facts,
)
from meshswarm.agent.files.files_dir import IN_MEMORY, file_system_of, home_of
from meshswarm.agent.host_facts import addresses_towards
from meshswarm.agent.runtimes.process.cgroup import MOUNT, is_version_2
from meshswarm.errors import MeshswarmError
from meshswarm.mesh import keys
from meshswarm.mesh.name_resolution import LookupResult, look_up
from meshswarm.mesh.peers import Peer
from meshswarm.model.node import NodeRole
from meshswarm.model.service import RuntimeKind
from meshswarm.node.start import RosterFile, StoredRoster, start_of
from meshswarm.pacing.wall_clock import is_clock_kept
from meshswarm.settings import Settings, load_settings
lazy from meshswarm.features.standby.agent.mirrored.host import lack_for_mirrors, root_of
lazy from meshswarm.node.part_settings import agent_settings_of

ANSWER_S = 4.0
"""The time for each question, such as the version of the engine."""

CONNECT_S = 2.0
"""The time that a manager has to accept a connection."""

SYNCED_WRITES = 20

DATA_DIR = Path("/var/lib/meshswarm")
"""The default data directory of nodes."""

DEFAULT_PORT = 4747

INSTALLERS = ("apt install", "dnf install", "zypper install", "pacman -S", "apk add")

KERNEL_OPTIONS = ("/boot/firmware/cmdline.txt", "/boot/cmdline.txt", "/etc/default/grub")
"""The usual files with the options of the kernel: those of the Raspberry Pi, and that of GRUB."""

LISTENING = "0A"
"""The state of a listening socket in /proc/net/tcp."""


def gather_host(
    settings_file: Path | None,
    environment: Mapping[str, str],
    *,
    look_up: Callable[[str], LookupResult] = look_up,
    limit_s: float = ANSWER_S,
) -> HostFacts:
    """Return the facts about this host, and about its node if there is a settings file."""
    tools = host_tools()
    if settings_file is None:
        return _bare_host(tools, environment, limit_s)
    try:
        settings = load_settings(settings_file, environment)
        start = start_of(settings, stored_roster(settings.node.data_dir))
    except MeshswarmError as error:  # such as the settings of a node that was removed
        return HostFacts(settings_problem=error, tools=tools)
    node, data_dir = node_facts(settings, settings_file, start.role), settings.node.data_dir
    writes = SYNCED_WRITES if node.is_manager else 0
    disk = Question(lambda: disk_facts(data_dir, writes), limit_s)
    engine = Question(lambda: engine_facts(settings.agent.docker_host, environment), limit_s)
    mirror = Question(partial(_mirror_obstacle, settings, node), limit_s)
    asked = {
        f"{peer.name} ({peer.address})": Question(partial(peer_facts, peer, node, look_up), limit_s)
        for peer in start.managers
    }
    peers = {label: question.answer() for label, question in asked.items()}
    port, pid = int(node.listen.rpartition(":")[2]), running_pid(data_dir, Path("/proc/locks"))
    return HostFacts(
        node=node,
        tools=tools,
        key=key_facts(settings),
        pid=pid,
        port=port,
        port_user=port_user(port, pid, Path("/proc/net")),
        disk=disk.answer(),
        peers=peers,
        own_address=own_address(peers.values()),
        engine=engine.answer() if node.uses_docker else None,
        mirror_obstacle=mirror.answer(),
        cgroups=cgroup_facts(),
        is_clock_kept=is_clock_kept(),
    )


def _mirror_obstacle(settings: Settings, node: NodeFacts) -> str | None:
    if not node.uses_docker or os.geteuid() != 0:  # only root has mirrors
        return None
    root = root_of(settings.agent.volume_pool_dir, settings.cluster.id, settings.me.id)
    return lack_for_mirrors(agent_settings_of(settings), root, settings.me.id)


def _bare_host(tools: HostTools, environment: Mapping[str, str], limit_s: float) -> HostFacts:
    """Return the facts that decide whether a node with default settings could run here."""
    disk = Question(lambda: disk_facts(DATA_DIR, 0), limit_s)
    engine = Question(lambda: engine_facts("", environment), limit_s)
    return HostFacts(
        tools=tools,
        port=DEFAULT_PORT,
        port_user=port_user(DEFAULT_PORT, None, Path("/proc/net")),
        disk=disk.answer(),
        engine=engine.answer(),
        cgroups=cgroup_facts(),
        is_clock_kept=is_clock_kept(),
    )


def host_tools() -> HostTools:
    """Return the tools of this host that decide which commands a hint can name."""
    return HostTools(
        has_systemd=Path("/run/systemd/system").is_dir(),
        installer=next((each for each in INSTALLERS if shutil.which(each.split()[0])), ""),
        kernel_options=next((file for file in map(Path, KERNEL_OPTIONS) if file.is_file()), None),
        user=_user(),
    )


def _user() -> str:
    try:
        return getuser()
    except KeyError, OSError:  # the user has no name
        return str(os.getuid())


def stored_roster(data_dir: Path) -> StoredRoster | None:
    """Return the newest managers that the node knows; None if only its settings name some."""
    try:
        return RosterFile(data_dir).load()
    except PermissionError:
        return None


def node_facts(settings: Settings, settings_file: Path, role: NodeRole) -> NodeFacts:
    """Return what the settings say about the node, which has this role now."""
    files = home_of(settings.agent.files_dir)
    return NodeFacts(
        name=settings.node.name,
        settings_file=settings_file.absolute(),
        listen=settings.mesh.listen,
        is_manager=role is NodeRole.MANAGER,
        uses_docker=RuntimeKind.DOCKER in settings.agent.runtimes,
        uses_processes=RuntimeKind.PROCESS in settings.agent.runtimes,
        min_free_bytes=settings.store.min_free_bytes,
        election_timeout_ms=settings.raft.election_timeout_ms,
        files_on_disk=None if file_system_of(files) in IN_MEMORY else files,
    )


def key_facts(settings: Settings) -> KeyFacts:
    """Return whether the node can use its key file."""
    file = settings.key_file
    try:
        pair = keys.load(file)
    except MeshswarmError as error:
        return KeyFacts(file=file, problem=error)
    return KeyFacts(file=file, is_of_node=pair.public == settings.me.public_key)


def running_pid(data_dir: Path, locks: Path) -> int | None:
    """Return the process that holds the lock of the data directory, or None (proc_locks(5))."""
    try:
        inode = (data_dir / "lock").stat().st_ino
        lines = locks.read_text().splitlines()
    except OSError:
        return None
    for line in lines:
        match line.split():
            case [_, "FLOCK", _, "WRITE", pid, place, *_] if place.endswith(f":{inode}"):
                return int(pid)
    return None


def port_user(port: int, pid: int | None, net: Path) -> PortUser:
    """Return the process that listens on a TCP port of this host. `pid` is that of the node, if
    any."""
    for table in ("tcp", "tcp6"):
        try:
            lines = (net / table).read_text().splitlines()[1:]
        except OSError:  # the host may have no IPv6
            continue
        for line in lines:
            _, local, _, state, *_ = line.split()
            if state == LISTENING and int(local.rpartition(":")[2], 16) == port:
                return PortUser.OTHER if pid is None else PortUser.NODE
    return PortUser.NOBODY


def disk_facts(directory: Path, writes: int) -> DiskFacts:
    """Return the facts about the disk of this directory, with the times of synced writes.

    A process of its own measures them, since nobody can end a process that waits for a broken disk.
    """
    command = [
        sys.executable,
        "-P",
        "-m",
        "meshswarm.cli.doctor.disk_probe",
        str(directory),
        str(writes),
    ]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    measured = json.loads(done.stdout)
    measured["sync_ms"] = tuple(measured.get("sync_ms", ()))
    return DiskFacts(directory=directory, **measured)


def peer_facts(peer: Peer, node: NodeFacts, look_up: Callable[[str], LookupResult]) -> PeerFacts:
    """Resolve a manager's name, and connect to its port unless it is this node."""
    address = peer.address or ""
    host, _, port = address.rpartition(":")
    began = time.monotonic()
    found = look_up(host.strip("[]"))
    known = PeerFacts(
        name=peer.name,
        address=address,
        is_own=peer.name == node.name,
        resolved=found.addresses,
        resolve_s=time.monotonic() - began,
        resolve_problem=found.error,
    )
    if not found.addresses:
        return known
    if known.is_own:
        return evolve(known, is_elsewhere=all(map(_is_elsewhere, found.addresses)))
    try:
        socket.create_connection((found.addresses[0], int(port)), timeout=CONNECT_S).close()
    except ConnectionRefusedError:
        return evolve(known, connect_problem="nobody listens there", was_refused=True)
    except OSError as error:
        reason = "no answer" if isinstance(error, TimeoutError) else error.strerror or str(error)
        return evolve(known, connect_problem=reason)
    return known


def _is_elsewhere(address: str) -> bool:
    """Return whether this host lacks the numeric address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as trial:
            trial.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def own_address(peers: Iterable[PeerFacts | NoAnswer]) -> str | None:
    """Return the address from which this host reaches the other managers, or None."""
    numeric = [
        f"[{peer.resolved[0]}]:{peer.address.rpartition(':')[2]}"
        for peer in peers
        if isinstance(peer, PeerFacts) and peer.resolved and not peer.is_own
    ]
    outside = [address for address in addresses_towards(numeric) if not is_loopback(address)]
    return outside[0] if outside else None


def cgroup_facts() -> CgroupFacts:
    """Return the cgroups of this host."""
    if is_version_2():
        own = Path("/proc/self/cgroup").read_text().strip().rpartition("::/")[2]
        names = (MOUNT / "cgroup.controllers").read_text().split()
        return CgroupFacts(
            version=2, controllers=frozenset(names), may_limit=os.access(MOUNT / own, os.W_OK)
        )
    names = [path.name for path in MOUNT.iterdir()] if MOUNT.is_dir() else []
    return CgroupFacts(
        version=1 if names else 0,
        controllers=frozenset(part for name in names for part in name.split(",")),
        may_limit=os.access(MOUNT / "memory", os.W_OK),
    )
