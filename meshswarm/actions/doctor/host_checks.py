"""Judge the facts about one host. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from statistics import median

from attrs import evolve

from meshswarm.actions.doctor.finding import Finding, Level, error, findings_of, ok, warning
from meshswarm.actions.doctor.host_facts import (
    CgroupFacts,
    DiskFacts,
    EngineFacts,
    EngineProblem,
    HostFacts,
    HostTools,
    KeyFacts,
    NoAnswer,
    NodeFacts,
    PeerFacts,
    PortUser,
)
from meshswarm.actions.hosts.facts import AFTER_SNAP, SNAP
from meshswarm.agent.files.files_dir import USE_TMPFS
from meshswarm.errors import Denied, MeshswarmError
from meshswarm.formats.wording import size
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.problem import run
from meshswarm.reports.problems.setup import engine_too_old, of_sync

ENOUGH_FREE_BYTES = 1 << 30
"""With less free space than this on the disk of the data directory, a warning is due."""

FREE_FILES = 1_000

SLOW_NAME_S = 1.0
"""A name that takes longer to resolve points to a silent name server."""

HOSTS_LOOPBACK = "127.0.1.1"
"""The address that Debian and Ubuntu give to a host's own name in /etc/hosts."""

_UNREACHED = (Code.MANAGER_SILENT, Code.NODE_DOWN, Code.NODE_SILENT, Code.LINK_BROKEN)


def check_host(facts: HostFacts) -> Iterator[Finding]:
    """Yield the findings about this host: its settings first, then the parts that a node needs."""
    node = facts.node
    if isinstance(facts.settings_problem, Denied):
        what = f"the node of this host is not checked: {facts.settings_problem.message}"
        where = facts.settings_problem.where or ""
        yield warning("settings", what, where, "sudo meshswarm doctor")
        return
    if facts.settings_problem is not None:
        yield of_error("settings", facts.settings_problem)
        return
    if node is None:
        yield warning(
            "settings",
            "this host has no node",
            hint="`meshswarm help hosts` sets one up; `meshswarm dev` starts a test cluster",
        )
    elif node.files_on_disk is not None:
        what = f"{node.files_on_disk} is not in memory, so tasks get no configs, secrets or folders"
        yield warning("settings", what, str(node.settings_file), USE_TMPFS)
    else:
        yield ok("settings", f"the settings of {node.name} are valid", str(node.settings_file))
    if facts.key is not None:
        yield check_key(facts.key)
    if node is not None:
        yield check_running(node, facts)
    if node is None or node.is_manager:
        yield check_port(facts)
    if facts.disk is not None:
        yield from check_disk(facts.disk, node)
    yield from check_peers(facts)
    yield from check_engine(facts)
    yield from check_cgroups(facts)
    yield from check_mirror(facts)
    yield from check_clock(facts)


def of_error(check: str, problem: MeshswarmError) -> Finding:
    """Return the error as a finding."""
    words = "; ".join([problem.message, *problem.details])
    return error(check, words, problem.where or "", problem.hint or "")


def check_key(key: KeyFacts) -> Finding:
    """Judge the key file of the node."""
    if key.problem is not None:
        return of_error("key", key.problem)
    if not key.is_of_node:
        return error(
            "key",
            "the key is not that of this node in the settings",
            str(key.file),
            "use the key file that was written together with the settings",
        )
    return ok("key", "only its owner can read the key", str(key.file))


def check_running(node: NodeFacts, facts: HostFacts) -> Finding:
    """Judge whether the node runs."""
    if facts.pid is not None:
        return ok("node", f"{node.name} runs as process {facts.pid}")
    start = f"meshswarm node start --config {node.settings_file}"
    is_service = facts.tools.has_systemd and node.settings_file == Path("/etc/meshswarm/node.toml")
    hint = "systemctl enable --now meshswarm" if is_service else start
    return warning("node", f"{node.name} does not run", hint=hint)


def check_port(facts: HostFacts) -> Finding:
    """Judge whether the right process listens on the port of the node."""
    port = f"TCP port {facts.port}"
    match facts.port_user:
        case PortUser.OTHER:
            return error(
                "port",
                f"another program listens on {port}",
                hint=f"`ss -ltnp 'sport = :{facts.port}'` shows which one: stop it, or set "
                "[mesh] listen to another port",
            )
        case PortUser.NOBODY if facts.pid is not None:
            return warning(
                "port",
                f"the node runs, but does not listen on {port} yet",
                hint="journalctl -u meshswarm -n 20" if facts.tools.has_systemd else "",
            )
        case PortUser.NOBODY:
            return ok("port", f"{port} is free")
        case _:
            return ok("port", f"the node listens on {port}")


def check_disk(disk: DiskFacts | NoAnswer, node: NodeFacts | None) -> Iterator[Finding]:
    """Judge the free space and the speed of the disk of the data directory."""
    if isinstance(disk, NoAnswer):
        hint = "`dmesg | tail` shows errors of disks"
        yield error("disk", f"the disk did not answer within {disk.after_s:g} s", hint=hint)
        return
    where = str(disk.directory)
    if disk.problem:
        yield error("disk", disk.problem, where, f"ls -ld {where}")
        return
    yield _check_disk_space(disk, where, node)
    if disk.is_in_memory and node is not None and node.is_manager:
        yield warning(
            "disk",
            "the data directory is in memory: a restart of the host loses this manager's data",
            where,
            "set [node] data_dir to a directory on a disk",
        )
    if disk.sync_ms and node is not None and node.is_manager:
        yield _check_latency(median(disk.sync_ms), node, where)


def _check_disk_space(disk: DiskFacts, where: str, node: NodeFacts | None) -> Finding:
    free, hint = size(disk.free_bytes), "docker image prune"
    minimum = node.min_free_bytes if node is not None and node.is_manager else 0
    if disk.free_bytes < max(minimum, 1):
        return error("disk", f"{free} are free; a manager needs {size(minimum)}", where, hint)
    if disk.free_files is not None and disk.free_files < FREE_FILES:
        what = f"only {disk.free_files} more files fit on the disk"
        return warning("disk", what, where, f"df -i {where}")
    if disk.free_bytes < ENOUGH_FREE_BYTES:
        return warning("disk", f"only {free} are free", where, hint)
    return ok("disk", f"{free} are free", where)


def _check_latency(sync_ms: float, node: NodeFacts, where: str) -> Finding:
    slow = next(findings_of(of_sync(node.name, sync_ms, node.election_timeout_ms)), None)
    return slow or ok("latency", f"a small synced write takes {sync_ms:.3g} ms", where)


def check_mirror(facts: HostFacts) -> Iterator[Finding]:
    """Judge whether the host has what mirrored volumes need."""
    obstacle = facts.mirror_obstacle
    if isinstance(obstacle, NoAnswer):
        what = f"the disk of the volume pool did not answer within {obstacle.after_s:g} s"
        yield error("mirror", what, hint="`dmesg | tail` shows errors of disks")
    elif obstacle:
        reason, _, hint = obstacle.partition(": ")
        yield warning("mirror", f"this host cannot mirror volumes, because {reason}", hint=hint)
    elif obstacle is not None:
        yield ok("mirror", "this host can mirror volumes")


def check_clock(facts: HostFacts) -> Iterator[Finding]:
    """Judge whether something keeps the clock of this host in step."""
    if facts.is_clock_kept:
        yield ok("clock", "the clock is kept in step")
    elif facts.is_clock_kept is not None:
        yield warning(
            "clock",
            "nothing keeps the clock of this host in step",
            hint=clock_hint(facts.tools),
        )


def clock_hint(tools: HostTools) -> str:
    """Return the command that keeps the clock in step."""
    if tools.has_systemd:
        return "timedatectl set-ntp true"
    return f"{tools.installer} chrony" if tools.installer else "start an NTP client such as chrony"


def check_peers(facts: HostFacts) -> Iterator[Finding]:
    """Judge the addresses of the managers, the node's own included."""
    known = [peer for peer in facts.peers.values() if isinstance(peer, PeerFacts)]
    is_test = are_all_loopback(known)
    well = []
    for label, peer in facts.peers.items():
        if isinstance(peer, NoAnswer):
            name = label.partition(" ")[0]
            yield _silent_name(
                f"the name of {name} did not resolve within {peer.after_s:g} s", label
            )
            continue
        found = [*_check_name(peer), *_check_loopback(peer, is_test, facts.own_address)]
        found += [] if found else _check_connection(peer)
        yield from found
        if not found:
            well.append(peer.name)
    if well:
        yield ok("addresses", f"{', '.join(well)} can be reached")


def with_changed_address(findings: Sequence[Finding], facts: HostFacts) -> Iterator[Finding]:
    """Yield the findings, and name a changed address as the reason why nobody reaches this node.

    An address that is not on its host is no fault by itself: a provider may translate it.
    """
    known = (peer for peer in facts.peers.values() if isinstance(peer, PeerFacts))
    own, node = next((peer for peer in known if peer.is_elsewhere), None), facts.node
    problems = (finding.problem for finding in findings if finding.problem)
    unreached = [x for x in problems if own and x.subject == own.name and x.code in _UNREACHED]
    if own is None or node is None or not unreached:
        yield from findings
        return
    said = f"its address has changed: the host no longer has {own.resolved[0]}"
    said += f", but {facts.own_address}" if facts.own_address else ""
    cure = f"put the new address into `listen` and [[peers]] of {node.settings_file}"
    remedies = run(f"{cure}, and restart the node", own.name)
    for finding in findings:
        problem = finding.problem
        if problem and problem in unreached:
            (cause,) = findings_of([evolve(problem, more=(said,), remedies=remedies)])
            yield evolve(cause, is_first=True)
        elif problem and problem.code is Code.NO_LEADER and len(facts.peers) == 1:
            yield from findings_of([evolve(problem, cause=unreached[0].key, remedies=remedies)])
        elif (finding.check, finding.level) != ("addresses", Level.OK):
            yield finding


def are_all_loopback(peers: Iterable[PeerFacts]) -> bool:
    """Return whether all managers are on this host, as in a test cluster."""
    return all(peer.resolved and is_loopback(peer.resolved[0]) for peer in peers)


def is_loopback(address: str) -> bool:
    """Return whether a numeric address means the host itself."""
    return ip_address(address.partition("%")[0]).is_loopback


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _silent_name(what: str, where: str) -> Finding:
    hint = "`resolvectl status` shows the name servers; names in /etc/hosts need none"
    return error("names", what, where, hint)


def _check_name(peer: PeerFacts) -> Iterator[Finding]:
    host = _host(peer.address)
    if peer.resolve_problem:
        what = f"the name {host} of {peer.name} does not resolve: {peer.resolve_problem}"
        yield error("names", what, hint=f"echo 'ADDRESS {host}' >> /etc/hosts")
    elif peer.resolve_s > SLOW_NAME_S:
        what = f"the name {host} of {peer.name} took {peer.resolve_s:.1f} s to resolve"
        yield warning("names", what, hint="`resolvectl status` shows the name servers")


def _check_loopback(peer: PeerFacts, is_test: bool, own: str | None) -> Iterator[Finding]:
    """Judge an address that means another host wherever it is used."""
    if is_test or not peer.resolved or not is_loopback(peer.resolved[0]):
        return
    host, numeric = _host(peer.address), peer.resolved[0]
    if host == numeric:
        port, better = peer.address.rpartition(":")[2], own if peer.is_own and own else "ADDRESS"
        what = f"{peer.name} has the address {host}, which means another host on each node"
        hint = f'set address = "{better}:{port}" for {peer.name} under [[peers]] on every node'
        yield error("addresses", what, hint=hint)
    elif peer.is_own:
        what = f"the name {host} of this node means {numeric} here, and other hosts may copy that"
        hint = f"`grep {host} /etc/hosts` shows the line"
        if numeric == HOSTS_LOOPBACK and own is not None:
            hint = f"sed -i 's/^127\\.0\\.1\\.1/{own}/' /etc/hosts"
        yield warning("names", what, hint=hint)
    else:
        what = f"the name {host} of {peer.name} means this host ({numeric})"
        yield error("names", what, hint=f"sed -i 's/\\b{host}\\b//' /etc/hosts")


def _check_connection(peer: PeerFacts) -> Iterator[Finding]:
    """Judge whether the manager's port answers. Our own port is judged by who listens on it."""
    if peer.is_own or not peer.connect_problem:
        return
    port = peer.address.rpartition(":")[2]
    what = f"{peer.name} does not answer at {peer.address}: {peer.connect_problem}"
    if peer.was_refused:
        yield error("ports", what, peer.name, "systemctl enable --now meshswarm")
    else:
        yield error("ports", what, peer.name, f"ufw allow {port}/tcp")


# --- the container engine and cgroups -------------------------------------------------------------

ROOTLESS = "unix:///run/user/"

NEEDED = ("cpu", "memory", "pids")
"""The cgroup controllers with which containers and processes are limited."""

PACKAGES = {
    "apt install": "docker.io",
    "dnf install": "moby-engine",
    "zypper install": "docker",
    "pacman -S": "docker",
    "apk add": "docker",
}
"""The package with the engine, by the command that installs it."""


def check_engine(facts: HostFacts) -> Iterator[Finding]:
    """Judge the container engine, if the node uses one."""
    engine, tools = facts.engine, facts.tools
    if engine is None:
        return
    if isinstance(engine, NoAnswer):
        what = f"the container engine did not answer within {engine.after_s:g} s"
        yield error("engine", what, hint=service(tools, "restart", "docker"))
    elif engine.problem is not None:
        yield _unusable(engine, tools)
    elif engine.is_snap:
        yield error("engine", SNAP, engine.address, AFTER_SNAP)
    elif what := engine_too_old(engine.version):
        package = PACKAGES.get(tools.installer)
        hint = f"{tools.installer} {package}" if package else "upgrade Docker"
        yield error("engine", what, engine.address, hint)
    else:
        yield ok("engine", f"Docker {engine.version} answers", engine.address)
        for text in engine.warnings:
            if "without encryption" in text:
                what = f"the engine says: {text}"
                hint = "remove `tcp://` from `hosts` in /etc/docker/daemon.json"
                yield warning("engine", what, engine.address, hint)


def _unusable(engine: EngineFacts, tools: HostTools) -> Finding:
    start = service(tools, "enable --now", "docker")
    match engine.problem:
        case EngineProblem.NO_SOCKET | EngineProblem.NOBODY_LISTENS if ROOTLESS in engine.address:
            what = "the rootless container engine does not run"
            hint = "systemctl --user enable --now docker"
        case EngineProblem.NO_SOCKET if not engine.is_installed:
            package = PACKAGES.get(tools.installer)
            hint = f"{tools.installer} {package}" if package else "install Docker"
            what = "there is no container engine on this host"
        case EngineProblem.NO_SOCKET | EngineProblem.NOBODY_LISTENS:
            what, hint = "the container engine does not run", start
        case EngineProblem.DENIED:
            what = f"{tools.user} is not allowed to use the container engine"
            hint = f"usermod -aG docker {tools.user}"
        case _:
            what, hint = f"the container engine cannot be used: {engine.message}", "docker version"
    return error("engine", what, engine.address, hint)


def service(tools: HostTools, verb: str, name: str) -> str:
    """Return the command that starts or restarts a service of the host."""
    if tools.has_systemd:
        return f"systemctl {verb} {name}"
    return f"service {name} {'restart' if verb == 'restart' else 'start'}"


def check_cgroups(facts: HostFacts) -> Iterator[Finding]:
    """Judge whether tasks can have limits."""
    cgroups, node = facts.cgroups, facts.node
    if cgroups is None:
        return
    missing = [name for name in NEEDED if name not in cgroups.controllers]
    if not cgroups.version:
        what = "cgroups are not mounted, so tasks cannot have limits"
        yield error("cgroups", what, hint="mount -t cgroup2 none /sys/fs/cgroup")
    elif missing:
        names = " and ".join(missing)
        what = f"the kernel has no {names} controller, so tasks cannot have such limits"
        yield warning("cgroups", what, hint=_turn_on(cgroups, missing, facts.tools))
    elif node is not None and node.uses_processes and not cgroups.may_limit:
        what = f"{facts.tools.user} may not create cgroups, so plain processes with limits fail"
        yield warning(
            "cgroups", what, hint="run the node as root, or with `Delegate=yes` in its systemd unit"
        )
    else:
        yield ok("cgroups", f"cgroups of version {cgroups.version} can limit {', '.join(NEEDED)}")


def _turn_on(cgroups: CgroupFacts, missing: list[str], tools: HostTools) -> str:
    """Return the command that turns these controllers on at the next start of the host."""
    options = " ".join(f"cgroup_enable={name}" for name in missing)
    file = tools.kernel_options
    if file is None:
        return f"add `{options}` to the options of the kernel, and restart the host"
    if file.name == "grub":
        quoted = f's/^GRUB_CMDLINE_LINUX="/&{options} /'
        return f"sed -i '{quoted}' {file} && update-grub && reboot"
    return f"sed -i '1s/$/ {options}/' {file} && reboot"
