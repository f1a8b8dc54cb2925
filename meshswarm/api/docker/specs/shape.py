"""List the fields of Docker's `ServiceSpec` (API 1.47), Swarm's defaults, and its names and ids."""

import re
from copy import deepcopy
from functools import lru_cache

from meshswarm.api.docker.bodies import COUNT, LABELS, Json, Kept
from meshswarm.errors import Invalid
from meshswarm.ids import digest_id
from meshswarm.model.file import FileKind
from meshswarm.store.view import View

SECOND = 1_000_000_000
GRACE_PERIOD_NS = 10 * SECOND

DRIVER = {"Name": str, "Options": LABELS}

_FILE_MODE = _PORT = range(1 << 32)
_FILE = {"Name": Kept(str), "UID": Kept(str), "GID": Kept(str), "Mode": Kept(_FILE_MODE)}
_NETWORKS = [{"Target": str, "Aliases": [str], "DriverOpts": LABELS}]

_MOUNT = {
    "Type": ("bind", "volume", "tmpfs", "image"),
    "Source": str,
    "Target": str,
    "ReadOnly": bool,
    "Consistency": str,
    "BindOptions": {
        "Propagation": ("rprivate", "private", "rshared", "shared", "rslave", "slave"),
        "NonRecursive": bool,
        "CreateMountpoint": bool,
        "ReadOnlyNonRecursive": bool,
        "ReadOnlyForceRecursive": bool,
    },
    "VolumeOptions": {"NoCopy": bool, "Labels": LABELS, "Subpath": str, "DriverConfig": DRIVER},
    "ImageOptions": {"Subpath": str},
    "TmpfsOptions": {"SizeBytes": int, "Mode": _FILE_MODE, "Options": [[str]]},
}

_PRIVILEGES = {
    "CredentialSpec": {"Config": str, "File": str, "Registry": str},
    "SELinuxContext": {
        "Disable": Kept(bool),
        **dict.fromkeys(("User", "Role", "Type", "Level"), Kept(str)),
    },
    "Seccomp": {"Mode": ("default", "unconfined", "custom"), "Profile": str},
    "AppArmor": {"Mode": ("default", "disabled")},
    "NoNewPrivileges": Kept(bool),
}

_CONTAINER = {
    **dict.fromkeys(("Image", "Hostname", "Dir", "User", "StopSignal", "Isolation"), str),
    **dict.fromkeys(("TTY", "OpenStdin", "ReadOnly"), bool),
    **{key: [str] for key in ("Command", "Args", "Env", "Groups", "Hosts")},
    "Labels": LABELS,
    "Privileges": _PRIVILEGES,
    "Init": Kept(bool),
    "Mounts": [_MOUNT],
    "StopGracePeriod": Kept(int),
    "Healthcheck": {
        "Test": [str],
        **dict.fromkeys(("Interval", "Timeout", "StartPeriod", "StartInterval", "Retries"), COUNT),
    },
    "DNSConfig": {"Nameservers": [str], "Search": [str], "Options": [str]},
    "Secrets": [{"File": _FILE, "SecretID": str, "SecretName": str}],
    "Configs": [{"File": _FILE, "Runtime": {}, "ConfigID": str, "ConfigName": str}],
    "Sysctls": LABELS,
    "CapabilityAdd": [str],
    "CapabilityDrop": [str],
    "Ulimits": [{"Name": str, "Soft": Kept(int), "Hard": Kept(int)}],
    "OomScoreAdj": int,
}

_GENERIC = {
    "NamedResourceSpec": {"Kind": str, "Value": str},
    "DiscreteResourceSpec": {"Kind": str, "Value": COUNT},
}

_TASK = {
    "ContainerSpec": _CONTAINER,
    "Resources": {
        "Limits": {"NanoCPUs": COUNT, "MemoryBytes": COUNT, "Pids": int},
        "Reservations": {"NanoCPUs": COUNT, "MemoryBytes": COUNT, "GenericResources": [_GENERIC]},
    },
    "RestartPolicy": {
        "Condition": ("none", "on-failure", "any"),
        **dict.fromkeys(("Delay", "MaxAttempts", "Window"), Kept(COUNT)),
    },
    "Placement": {
        "Constraints": [str],
        "Preferences": [{"Spread": {"SpreadDescriptor": Kept(str)}}],
        "MaxReplicas": COUNT,
        "Platforms": [{"Architecture": str, "OS": str}],
    },
    "Networks": _NETWORKS,
    "LogDriver": DRIVER,
    "ForceUpdate": COUNT,
    "Runtime": ("container",),
}

_UPDATE = {
    "Parallelism": COUNT,
    "Delay": COUNT,
    "FailureAction": ("pause", "continue", "rollback"),
    "Monitor": COUNT,
    "MaxFailureRatio": float,
    "Order": ("stop-first", "start-first"),
}

SERVICE = {
    "Name": str,
    "Labels": LABELS,
    "TaskTemplate": _TASK,
    "Mode": {
        "Replicated": {"Replicas": Kept(COUNT)},
        "Global": {},
        "ReplicatedJob": {"MaxConcurrent": Kept(COUNT), "TotalCompletions": Kept(COUNT)},
        "GlobalJob": {},
    },
    "UpdateConfig": _UPDATE,
    "RollbackConfig": _UPDATE | {"Delay": int, "Monitor": int},
    "Networks": _NETWORKS,
    "EndpointSpec": {
        "Mode": ("vip", "dnsrr"),
        "Ports": [
            {
                "Name": str,
                "Protocol": str,
                "TargetPort": _PORT,
                "PublishedPort": _PORT,
                "PublishMode": str,
            }
        ],
    },
}

PORT_WORDS = {"Protocol": ("tcp", "udp", "sctp"), "PublishMode": ("ingress", "host")}
"""Swarm takes any other word for the first one."""

_ROLLOUT = {"Parallelism": 0, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"}


def as_swarm_keeps(posted: Json) -> Json:
    """Return a posted spec with the values that Swarm returns for missing ones."""
    spec = deepcopy(posted)
    spec.setdefault("Labels", {})
    task = spec.setdefault("TaskTemplate", {})
    _fill(task, {"ForceUpdate": 0, "Runtime": "container", "ContainerSpec": {}})
    _fill(task["ContainerSpec"], {"Isolation": "default"})
    if networks := spec.pop("Networks", None):  # their place before API 1.25
        task.setdefault("Networks", networks)
    for mount in task["ContainerSpec"].get("Mounts", ()):
        _fill(mount, {"Type": "bind"})
    _fill(task.get("RestartPolicy"), {"Condition": "any", "MaxAttempts": 0})
    mode = spec["Mode"] = spec.get("Mode") or {"Replicated": {}}
    _fill(mode.get("Replicated"), {"Replicas": 1})
    if (job := mode.get("ReplicatedJob")) is not None:
        job.setdefault("TotalCompletions", job.setdefault("MaxConcurrent", 1))
    _fill(spec.get("UpdateConfig"), _ROLLOUT)
    _fill(spec.get("RollbackConfig"), _ROLLOUT)
    _fill(spec.get("EndpointSpec"), {"Mode": "vip"})
    for port in spec.get("EndpointSpec", {}).get("Ports", ()):
        for key, words in PORT_WORDS.items():
            word = port.get(key, "").lower()
            port[key] = word if word in words else words[0]
    return spec


def with_defaults(kept: Json) -> Json:
    """Return the spec with all values that are in force, as `insertDefaults` asks."""
    spec = deepcopy(kept)
    task = spec["TaskTemplate"]
    _fill(task, {"Resources": {}, "RestartPolicy": {}, "Placement": {}})
    _fill(task["ContainerSpec"], {"StopGracePeriod": GRACE_PERIOD_NS, "DNSConfig": {}})
    _fill(task["RestartPolicy"], {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0})
    for key in ("UpdateConfig", "RollbackConfig"):
        _fill(spec.setdefault(key, _ROLLOUT | {"Parallelism": 1}), {"Monitor": 5 * SECOND})
    return spec


def _fill(fields: Json | None, defaults: Json) -> None:
    if fields is not None:
        for key, value in defaults.items():
            fields.setdefault(key, value)


# --- the ids, labels and option names that reading and writing share ------------------------------

STACK_LABEL = "com.docker.stack.namespace"

SAME_OPTIONS = {
    "Hostname": "hostname",
    "Groups": "group_add",
    "Init": "init",
    "TTY": "tty",
    "OpenStdin": "stdin_open",
    "ReadOnly": "read_only",
    "Sysctls": "sysctls",
    "CapabilityAdd": "cap_add",
    "CapabilityDrop": "cap_drop",
    "OomScoreAdj": "oom_score_adj",
}
"""The fields of a `ContainerSpec` that are keys of `TaskSpec.options`, with the same values."""

DNS_OPTIONS = {"Nameservers": "dns", "Search": "dns_search", "Options": "dns_opt"}

HEALTH_TIMES = {
    "Interval": "interval",
    "Timeout": "timeout",
    "StartPeriod": "start_period",
    "StartInterval": "start_interval",
}

RECURSIVE = {
    "NonRecursive": "disabled",
    "ReadOnlyNonRecursive": "writable",
    "ReadOnlyForceRecursive": "readonly",
}
"""The flags of a bind mount, with the values of `Mount.recursive`."""

FILE_NOUNS = {FileKind.SECRET: "Secret", FileKind.CONFIG: "Config"}


def check_name(name: str) -> None:
    """Raise `Invalid` unless Swarm allows this name for a service or a network."""
    if not re.fullmatch("[a-zA-Z0-9]([-_a-zA-Z0-9]{0,61}[a-zA-Z0-9])?", name):
        raise Invalid(
            f"name must be valid as a DNS name component, and {name[:80]!r} is not",
            hint="use at most 63 letters, digits, - and _",
        )


@lru_cache(maxsize=4_096)
def network_id(name: str) -> str:
    """Return the id of a network. Ours have only names."""
    return digest_id("network", name)


def file_id(view: View, kind: FileKind, name: str) -> str:
    """Return the id of a config or secret. One that is made again gets another id."""
    row = view.file(kind, name)
    return digest_id(kind.value, name, row.created_at_ms if row else 0)


def security_option(text: str) -> tuple[str, str]:
    """Split an item of `security_opt` into what it sets and its value: `label=user`, `root`."""
    name, value = (*re.split("[=:]", text, maxsplit=1), "")[:2]
    if name != "label":
        return name, value
    part, _, value = value.partition(":")
    return f"label={part}", value
