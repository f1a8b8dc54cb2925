"""Judge the container engine and the cgroups of a host. Pure."""

from collections.abc import Iterator

from meshswarm.actions.doctor.finding import Finding, error, ok, warning
from meshswarm.actions.doctor.host_facts import (
    CgroupFacts,
    EngineFacts,
    EngineProblem,
    HostFacts,
    HostTools,
    NoAnswer,
)
from meshswarm.actions.hosts.packages import AFTER_SNAP, SNAP
from meshswarm.reports.problems.setup import too_old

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
    elif what := too_old(engine.version):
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
