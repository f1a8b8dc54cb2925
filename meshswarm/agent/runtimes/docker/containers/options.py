"""Translate a service's container options (`TaskSpec.options`) for the engine's API."""

from collections.abc import Callable, Mapping
from typing import Any

from docker.utils import version_lt

Plain = Any


def _devices(found: list[dict[str, str]]) -> list[dict[str, str]]:
    return [
        {
            "PathOnHost": device["source"],
            "PathInContainer": device["target"],
            "CgroupPermissions": device["permissions"],
        }
        for device in found
    ]


def _ulimits(found: dict[str, dict[str, int]]) -> list[dict[str, Plain]]:
    return [
        {"Name": name, "Soft": limit["soft"], "Hard": limit["hard"]}
        for name, limit in sorted(found.items())
    ]


def _security(found: list[str]) -> dict[str, Plain]:
    """Return the security options. The engine has separate fields for `systempaths=unconfined`."""
    rest = [option for option in found if option != "systempaths=unconfined"]
    made: dict[str, Plain] = {"SecurityOpt": rest}
    return made if rest == found else made | {"MaskedPaths": [], "ReadonlyPaths": []}


def _tmpfs(found: list[str]) -> dict[str, str]:
    return {path: options for path, _, options in (mount.partition(":") for mount in found)}


def _log_config(found: dict[str, Plain]) -> dict[str, Plain]:
    return {"Type": found.get("driver", ""), "Config": found.get("options", {})}


def _gpus(found: list[dict[str, Plain]]) -> list[dict[str, Plain]]:
    return [
        {
            "Driver": device.get("driver", ""),
            "Count": device["count"],
            "DeviceIDs": device.get("device_ids"),
            "Capabilities": [list(dict.fromkeys([*device.get("capabilities", ()), "gpu"]))],
            "Options": device.get("options", {}),
        }
        for device in found
    ]


_HOST: Mapping[str, str] = {
    "annotations": "Annotations",
    "cap_add": "CapAdd",
    "cap_drop": "CapDrop",
    "cgroup": "CgroupnsMode",
    "cgroup_parent": "CgroupParent",
    "cpu_count": "CpuCount",
    "cpu_percent": "CpuPercent",
    "cpu_period": "CpuPeriod",
    "cpu_quota": "CpuQuota",
    "cpu_rt_period": "CpuRealtimePeriod",
    "cpu_rt_runtime": "CpuRealtimeRuntime",
    "cpu_shares": "CpuShares",
    "cpuset": "CpusetCpus",
    "device_cgroup_rules": "DeviceCgroupRules",
    "dns": "Dns",
    "dns_opt": "DnsOptions",
    "dns_search": "DnsSearch",
    "extra_hosts": "ExtraHosts",
    "group_add": "GroupAdd",
    "init": "Init",
    "ipc": "IpcMode",
    "isolation": "Isolation",
    "mem_swappiness": "MemorySwappiness",
    "memswap_limit": "MemorySwap",
    "oom_kill_disable": "OomKillDisable",
    "oom_score_adj": "OomScoreAdj",
    "pid": "PidMode",
    "privileged": "Privileged",
    "read_only": "ReadonlyRootfs",
    "runtime": "Runtime",
    "shm_size": "ShmSize",
    "storage_opt": "StorageOpt",
    "sysctls": "Sysctls",
    "userns_mode": "UsernsMode",
    "uts": "UTSMode",
}
"""Options that the engine takes unchanged, with their names in `HostConfig`."""

_MADE: Mapping[str, tuple[str, Callable[[Any], Plain]]] = {
    "devices": ("Devices", _devices),
    "logging": ("LogConfig", _log_config),
    "tmpfs": ("Tmpfs", _tmpfs),
    "ulimits": ("Ulimits", _ulimits),
}
"""Options that the engine takes in another form."""

_CONTAINER: Mapping[str, str] = {
    "domainname": "Domainname",
    "hostname": "Hostname",
    "mac_address": "MacAddress",
    "stdin_open": "OpenStdin",
    "tty": "Tty",
}
"""Options that are not in `HostConfig`."""

_WEIGHTS: Mapping[str, tuple[str, str, str]] = {
    "weight_device": ("BlkioWeightDevice", "weight", "Weight"),
    "device_read_bps": ("BlkioDeviceReadBps", "rate", "Rate"),
    "device_read_iops": ("BlkioDeviceReadIOps", "rate", "Rate"),
    "device_write_bps": ("BlkioDeviceWriteBps", "rate", "Rate"),
    "device_write_iops": ("BlkioDeviceWriteIOps", "rate", "Rate"),
}


PRE_START = "pre_start"

HOOKS = ("post_start", PRE_START, "pre_stop")
"""Options that the agent carries out itself."""

_SINCE: Mapping[str, tuple[str, str]] = {
    "annotations": ("1.43", "24"),
    "cgroup": ("1.41", "20.10"),
    "gpus": ("1.40", "19.03"),
}
"""For newer options, the first version of the engine's API, and of the engine, that knows them.
Older engines ignore them."""


def unknown_to(api_version: str, options: Mapping[str, Plain]) -> tuple[str, ...]:
    """Return a warning for each option that an engine of this API does not know."""
    return tuple(
        f"`{name}` has no effect: the node's engine is older than {engine}"
        for name, (api, engine) in _SINCE.items()
        if name in options and version_lt(api_version, api)
    )


def add_options(config: dict[str, Plain], options: Mapping[str, Plain]) -> None:
    """Put a service's options into the body of `POST /containers/create`."""
    host = config["HostConfig"]
    for name, value in options.items():
        if name in _HOST:
            host[_HOST[name]] = value
        elif name in _CONTAINER:
            config[_CONTAINER[name]] = value
        elif name in _MADE:
            key, made = _MADE[name]
            host[key] = made(value)
        elif name == "gpus":
            host["DeviceRequests"] = [*host.get("DeviceRequests", []), *_gpus(value)]
        elif name == "blkio_config":
            host |= _blkio(value)
        elif name == "security_opt":
            host |= _security(value)
        elif name not in HOOKS:
            raise ValueError(f"no option of a container: {name}")


def _blkio(found: Mapping[str, Plain]) -> dict[str, Plain]:
    made = {"BlkioWeight": found["weight"]} if "weight" in found else {}
    for name, (key, of, called) in _WEIGHTS.items():
        if name in found:
            made[key] = [{"Path": limit["path"], called: limit[of]} for limit in found[name]]
    return made
