"""Define the options that give a container power over its host.

A node can forbid them (`[agent] forbid`). Limited keys and git sources need a grant for them.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.model.network import ENCRYPTED, MTU, NetworkMode, NetworkUse
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.volume import Mount, MountKind

_NAMESPACES = ("cgroup", "ipc", "pid", "userns_mode", "uts")
"""Options by which a container shares a namespace of its host."""

POWERS = (
    "bind",
    "cap_add",
    "devices",
    "network_mode",
    "privileged",
    "security_opt",
    *_NAMESPACES,
)
"""The options that a node can forbid, by their names in Compose. `bind` means host paths in
`volumes`."""

PROCESS = "process"

GRANTS = tuple(sorted((*POWERS, PROCESS)))
"""The powers that an admin can grant. A plain process has all rights of its node's user."""

_USUAL_CAPABILITIES = frozenset(
    """AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP
    SETGID SETPCAP SETUID SYS_CHROOT""".split()  # noqa: SIM905
)
"""The capabilities that Docker gives each container. Files add them after `cap_drop: [ALL]`."""

_TIME_ZONE = ("/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo")

OWN_LABELS = "io.meshswarm."
"""The prefix of the labels by which an agent knows its containers, and the hooks to run in them."""

HARMLESS_OPTIONS = frozenset(
    """blkio_config cap_drop cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime
    cpu_shares cpuset dns dns_opt dns_search domainname extra_hosts group_add hostname init
    isolation mac_address mem_swappiness memswap_limit oom_kill_disable oom_score_adj read_only
    shm_size stdin_open storage_opt sysctls tmpfs tty ulimits""".split()  # noqa: SIM905
)
"""Options that give no power with any value. Engines accept only the `sysctls` of a container's own
namespaces."""

_OWN_NAMESPACES = ("", "private", "shareable", "none")

POWER_OF_OPTION: Mapping[str, tuple[str, Callable[[Any], bool]]] = {
    **dict.fromkeys(
        ("post_start", "pre_start", "pre_stop"),
        ("privileged", lambda hooks: any(hook.get("privileged") for hook in hooks)),
    ),
    **{name: (name, lambda mode: mode not in _OWN_NAMESPACES) for name in _NAMESPACES},
    **dict.fromkeys(("devices", "device_cgroup_rules", "gpus"), ("devices", bool)),
    # Annotations instruct the low-level runtime, which is what confines the container.
    **dict.fromkeys(("annotations", "runtime"), ("security_opt", bool)),
    "cap_add": ("cap_add", bool),
    "cgroup_parent": ("cgroup", bool),
    "logging": ("bind", lambda given: any(map(_is_path, given.get("options", {}).values()))),
    "privileged": ("privileged", bool),
    "security_opt": ("security_opt", lambda given: any(map(_loosens, given))),
}
"""The power that each other option can give, and whether a value asks for it."""

_UNKNOWN = ("privileged", lambda _: True)

_OTHER_STORAGE = ("nfs", "nfs4", "cifs", "smb3", "ceph", "tmpfs")
"""The file systems whose `device` is no path or disk of the host."""

_PLAIN_BRIDGE = frozenset(
    f"com.docker.network.bridge.{name}"
    for name in ("enable_icc", "enable_ip_masquerade", "host_binding_ipv4")
) | {ENCRYPTED, MTU}

_PLAIN_ENDPOINT = {"ipv4_address", "ipv6_address", "mac_address", "link_local_ips", "driver_opts"}


def powers_of(spec: TaskSpec) -> frozenset[str]:
    """Return the powers over its host that a task asks for, by their names in `POWERS`.

    Only what is known to stay within the container needs no power.
    """
    found = {
        "bind": not all(map(_is_own_storage, spec.mounts)),
        "network_mode": spec.network_mode is NetworkMode.HOST
        or not all(map(_is_own_network, spec.networks)),
        "privileged": any(key.startswith(OWN_LABELS) for key in spec.labels),
    }
    for name in spec.options.keys() - HARMLESS_OPTIONS:
        power, asks = POWER_OF_OPTION.get(name, _UNKNOWN)
        found[power] = found.get(power) or asks(spec.options[name])
    return frozenset(name for name, is_asked in found.items() if is_asked)


def grants_for(spec: TaskSpec) -> frozenset[str]:
    """Return the `GRANTS` that a task needs. The time zone and usual capabilities need none."""
    if spec.runtime is RuntimeKind.PROCESS:
        return frozenset({PROCESS})
    mounts = tuple(mount for mount in spec.mounts if not _is_time_zone(mount))
    added = {str(name).upper().removeprefix("CAP_") for name in spec.options.get("cap_add", ())}
    options = {**spec.options, "cap_add": sorted(added - _USUAL_CAPABILITIES)}
    return powers_of(evolve(spec, mounts=mounts, options=options))


def checked_grants(names: Iterable[str]) -> tuple[str, ...]:
    """Return the powers of `--allow`, sorted. Raises `Invalid` for an unknown one."""
    powers = set(names) - {"none"}
    if unknown := sorted(powers - set(GRANTS)):
        raise Invalid(f"there is no power `{unknown[0]:.80}`", hint=f"use {', '.join(GRANTS)}")
    return tuple(sorted(powers))


def _is_time_zone(mount: Mount) -> bool:
    return mount.kind is MountKind.BIND and mount.read_only and mount.source in _TIME_ZONE


def joined(several: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the options of several containers as those of one, which asks for all their powers."""
    found: dict[str, Any] = {}
    for options in several:
        for name, value in options.items():
            known = found.get(name)
            if known and isinstance(value, list | tuple):
                found[name] = [*known, *value]
            elif not known or value == "host":
                found[name] = value
    return found


def forbidden_in(spec: TaskSpec, forbidden: Collection[str]) -> list[str]:
    """Return what the task asks for and the node forbids, in alphabetical order."""
    return sorted(powers_of(spec) & frozenset(forbidden)) if forbidden else []


def _is_own_storage(mount: Mount) -> bool:
    """Return whether the mount is known to show no path or disk of the host."""
    if mount.kind is not MountKind.VOLUME:
        return mount.kind in (MountKind.TMPFS, MountKind.IMAGE, MountKind.PROJECT)
    options = mount.driver_options
    if "/" in (mount.source or ""):  # an engine may take the name for a path
        return False
    if mount.driver not in (None, "local"):  # only the plug-in knows what its options mean
        return not options
    # With one of these flags the kernel ignores the type. A placeholder could become one.
    flags = options.get("o", "")
    is_bound = "{{" in flags or not {"bind", "rbind", "remount"}.isdisjoint(flags.split(","))
    return options.keys() <= {"size"} or (options.get("type") in _OTHER_STORAGE and not is_bound)


def _is_own_network(use: NetworkUse) -> bool:
    """Return whether the network is a bridge of its own, or one that an operator has made."""
    if not use.endpoint.keys() <= _PLAIN_ENDPOINT:
        return False
    if use.external:
        return use.name != NetworkMode.HOST.value
    return use.driver in ("bridge", "overlay") and use.driver_options.keys() <= _PLAIN_BRIDGE


def _is_path(value: object) -> bool:
    """Return whether an option of a logging driver names a file or socket of the host."""
    return str(value).startswith(("/", "unix://", "unixgram://"))


def _loosens(option: str) -> bool:
    """Return whether a security option may lift a restriction."""
    return option not in ("no-new-privileges", "no-new-privileges:true", "no-new-privileges=true")
