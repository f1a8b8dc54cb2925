"""Say how each attribute is resolved for `compose config`: a table of functions.

Attributes that are missing here stay as they are written. `canonical` adds what depends on the
folder of a file, on variables and on the project.
"""

import posixpath
import re
from collections.abc import Callable, Mapping

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.convert import ports
from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.resolved.values import (
    Plain,
    Resolve,
    absolute,
    duration,
    each,
    each_named,
    fields,
    file_mode,
    flag,
    names,
    number,
    once,
    optional_pairs,
    pairs,
    size,
    text,
    texts,
    texts_by_name,
    whole,
    words,
)

_PUBLISHED_RANGE = re.compile(r"(?:(.*):)?([0-9]+-[0-9]+):([0-9]+)(?:/(\w+))?")
"""A range of published ports for one port of the container: `8000-8010:80`."""

_FREE_PORT = re.compile(r"(?:^|:)0+:[^:]*$")
"""A published port that is written as 0: `0:80`."""

_STARTED = "service_started"
_REMOTE = re.compile(r"[a-z-]+://|git@|github\.com/|service:")


# --- ports, volumes and files ---------------------------------------------------------------------


def _ports(value: Plain) -> list[dict[str, Plain]]:
    found: list[dict[str, Plain]] = []
    for item in value:
        if isinstance(item, dict):
            found.append(_PORT({"mode": "ingress", "protocol": "tcp", **item}))
            continue
        if (several := _PUBLISHED_RANGE.fullmatch(text(item))) is not None:
            found.append(_one_of(several))
            continue
        is_free = _FREE_PORT.search(text(item)) is not None
        for port in ports.short(text(item)):
            one: dict[str, Plain] = {"mode": "ingress", "target": port.target}
            if port.host_ip:
                one["host_ip"] = port.host_ip
            if port.published or is_free:
                one["published"] = str(port.published)
            found.append({**one, "protocol": port.protocol.value})
    return found


_PORT = fields({"target": whole, "published": text})


def _one_of(written: re.Match[str]) -> dict[str, Plain]:
    """Return the long form of a port that is published on one port of a range."""
    host_ip, published, target, protocol = written.groups()
    address = {"host_ip": ports.address(host_ip)} if host_ip else {}
    return {
        "mode": "ingress",
        "target": int(target),
        "published": published,
        "protocol": (protocol or "tcp").lower(),
        **address,
    }


def volume(item: Plain, start: str, home: str) -> dict[str, Plain]:
    """Return a volume in its long form."""
    found: dict[str, Plain] = _VOLUME(item) if isinstance(item, dict) else _short_volume(item)
    if found["type"] == "bind" and "source" in found:
        found["source"] = absolute(start, found["source"], home)
    if "target" in found:
        found["target"] = posixpath.normpath(found["target"])
    return found


def _bind(value: Plain) -> dict[str, Plain]:
    found: dict[str, Plain] = fields({"create_host_path": flag}, kept=["create_host_path"])(value)
    if found.get("create_host_path"):
        del found["create_host_path"]  # it is the default
    return found


_VOLUME = fields(
    {
        "read_only": flag,
        "bind": _bind,
        "volume": fields({"nocopy": flag, "labels": pairs}),
        "tmpfs": fields({"size": size, "mode": whole}),
    },
    kept=["bind", "volume", "tmpfs", "image"],
)


def _short_volume(text: str) -> dict[str, Plain]:
    parts = text.split(":")
    if len(parts) == 1:
        return {"type": "volume", "target": text} | ({"volume": {}} if len(text) > 2 else {})
    options = parts[2].split(",") if len(parts) > 2 else []
    is_bind = parts[0][:1] in ("/", ".", "~")
    found: dict[str, Plain] = {
        "type": "bind" if is_bind else "volume",
        "source": parts[0],
        "target": parts[1],
    }
    if "ro" in options:
        found["read_only"] = True
    bind: dict[str, Plain] = {}
    for option in options:
        if option in ("z", "Z"):
            bind["selinux"] = option
        elif option.endswith(("private", "shared", "slave")):
            bind["propagation"] = option
    if is_bind or bind:
        found["bind"] = bind
    if not is_bind:
        found["volume"] = {"nocopy": True} if "nocopy" in options else {}
    return found


def _devices(value: Plain) -> list[dict[str, str]]:
    found = []
    for item in value:
        if isinstance(item, dict):
            found.append(fields({})(item))
            continue
        given, target, permissions = (*item.split(":"), "", "")[:3]
        found.append(
            {"source": given, "target": target or given, "permissions": permissions or "rwm"}
        )
    return found


def _files(start: str) -> Callable[[Plain], list[dict[str, Plain]]]:
    """Return a function that resolves the uses of configs or secrets.

    Secrets of a service always get a target.
    """

    def read(value: Plain) -> list[dict[str, Plain]]:
        found = []
        for item in value:
            use = {"source": item} if isinstance(item, str) else _USE(item)
            if start:
                use.setdefault("target", f"{start}/{use['source']}")
            found.append(use)
        return found

    return read


_USE = fields({"mode": file_mode, "uid": text, "gid": text})


# --- other attributes -----------------------------------------------------------------------------


def _depends_on(value: Plain) -> dict[str, Plain]:
    if isinstance(value, list):
        return {name: {"condition": _STARTED, "required": True} for name in value}
    one = fields({"required": flag, "restart": flag}, kept=["required"])
    return {
        name: one({"condition": _STARTED, "required": True, **(body or {})})
        for name, body in value.items()
    }


def _hosts(value: Plain) -> list[str]:
    if isinstance(value, dict):
        found = [f"{name}={text}" for name, given in value.items() for text in texts(given)]
    else:
        found = [item if "=" in item else item.replace(":", "=", 1) for item in value]
    return sorted(path.replace("=[", "=").removesuffix("]") for path in found)


def _test(value: Plain) -> list[str]:
    return ["CMD-SHELL", value] if isinstance(value, str) else list(value)


def _ulimit(value: Plain) -> Plain:
    return fields({"soft": whole, "hard": whole})(value) if isinstance(value, dict) else int(value)


def _deploy(value: Plain) -> dict[str, Plain]:
    return {"resources": {}, "placement": {}, **_DEPLOYED(value)}


def _device_request(value: Plain) -> dict[str, Plain]:
    default = {} if "device_ids" in value else {"count": -1}
    found: dict[str, Plain] = fields({"count": _count, "options": pairs})({**default, **value})
    return found


def _count(value: Plain) -> int:
    return -1 if value == "all" else int(value)


def _gpus(value: Plain) -> list[dict[str, Plain]]:
    return [{"count": -1}] if isinstance(value, str) else [_device_request(item) for item in value]


def _pull_policy(value: Plain) -> str:
    try:
        return parse_text.pull_policy(value)
    except Unfit:
        return str(value)


def _triggers(value: Plain) -> dict[str, Plain]:
    found = dict(value)
    if "schedule" in found:
        entries = [{"cron": item} if isinstance(item, str) else item for item in found["schedule"]]
        found["schedule"] = entries
    return found


def context(start: str, home: str) -> Resolve:
    """Return a function that resolves the folder or repository of a build."""
    return lambda path: path if _REMOTE.match(path) else absolute(start, path, home)


_UPDATE = fields(
    {
        "parallelism": whole,
        "delay": duration,
        "monitor": duration,
        "max_failure_ratio": number,
    },
    kept=["parallelism"],
)

_GENERIC = fields(
    {
        "discrete_resource_spec": lambda spec: {
            "kind": "",
            **fields({})(spec),
            "value": _amount(spec),
        }
    }
)


def _amount(spec: Plain) -> int:
    return int(spec.get("value", 0))


_LIMITS = fields({"cpus": number, "memory": size, "pids": whole})
_RESERVATIONS = fields(
    {
        "cpus": number,
        "memory": size,
        "generic_resources": each(_GENERIC),
        "devices": each(_device_request),
    }
)

_DEPLOYED = fields(
    {
        "labels": pairs,
        "replicas": whole,
        "update_config": _UPDATE,
        "rollback_config": _UPDATE,
        "restart_policy": fields(
            {"delay": duration, "window": duration, "max_attempts": whole}, kept=["max_attempts"]
        ),
        "resources": fields(
            {"limits": _LIMITS, "reservations": _RESERVATIONS}, kept=["limits", "reservations"]
        ),
        "placement": fields(
            {"max_replicas_per_node": whole, "preferences": each(fields({}))},
        ),
    },
    kept=["replicas", "update_config", "rollback_config", "restart_policy"],
)

_ENDPOINT = fields(
    {
        "driver_opts": texts_by_name,
        "gw_priority": whole,
        "link_local_ips": once,
        "aliases": once,
        "priority": whole,
        "use_service_name_alias": flag,
    },
    kept=["use_service_name_alias"],
)

_RATE = fields({"rate": lambda rate: size(rate) or "0"}, kept=["path"])

HOOK = fields(
    {"command": words, "environment": optional_pairs, "privileged": flag}, kept=["command"]
)
"""Resolves a command that runs in the service's container."""

BUILD: Mapping[str, Resolve] = {
    "extra_hosts": _hosts,
    "labels": pairs,
    "no_cache": flag,
    "no_cache_filter": texts,
    "privileged": flag,
    "provenance": text,
    "pull": flag,
    "sbom": text,
    "secrets": _files(""),
    "shm_size": size,
    "tags": once,
    "ssh": lambda value: [
        key if given is None else f"{key}={given}" for key, given in optional_pairs(value).items()
    ],
    "ulimits": each_named(_ulimit),
}
"""The attributes of `build`, without those that depend on its folder or on variables."""

_WHOLE = (
    "cpu_count", "cpu_percent", "cpu_period", "cpu_quota", "cpu_rt_period", "cpu_rt_runtime",
    "cpu_shares", "oom_score_adj", "pids_limit", "scale",
)  # fmt: skip

SERVICE: Mapping[str, Resolve] = {
    **dict.fromkeys(("command", "entrypoint"), words),
    **dict.fromkeys(("annotations", "labels", "sysctls"), pairs),
    **dict.fromkeys(("dns", "dns_search", "expose", "group_add", "tmpfs"), texts),
    **dict.fromkeys(
        ("mem_limit", "mem_reservation", "memswap_limit", "mem_swappiness", "shm_size"), size
    ),
    **dict.fromkeys(
        ("attach", "init", "oom_kill_disable", "privileged", "read_only", "stdin_open", "tty"), flag
    ),
    **dict.fromkeys(("post_start", "pre_stop"), each(HOOK)),
    **dict.fromkeys(
        _WHOLE,
        whole,
    ),
    "blkio_config": fields(
        dict.fromkeys(
            ("device_read_bps", "device_read_iops", "device_write_bps", "device_write_iops"),
            each(_RATE),
        )
    ),
    "configs": _files(""),
    "cpus": number,
    "depends_on": _depends_on,
    "deploy": _deploy,
    "devices": _devices,
    "extra_hosts": _hosts,
    "gpus": _gpus,
    "healthcheck": fields(
        {
            "test": _test,
            "retries": whole,
            "disable": flag,
            **dict.fromkeys(("interval", "timeout", "start_period", "start_interval"), duration),
        },
        kept=["retries"],
    ),
    "logging": fields({"options": texts_by_name}),
    "networks": lambda value: {
        name: None if body is None else _ENDPOINT(body) for name, body in names(value).items()
    },
    "per_replica": flag,
    "ports": _ports,
    "pull_policy": _pull_policy,
    "secrets": _files("/run/secrets"),
    "stop_grace_period": duration,
    "storage_opt": texts_by_name,
    "triggers": _triggers,
    "ulimits": each_named(_ulimit),
}
"""The attributes of a service."""

_RANGE = fields({"aux_addresses": texts_by_name})

OBJECT: Mapping[str, Resolve] = {
    **dict.fromkeys(("attachable", "enable_ipv4", "enable_ipv6", "external", "internal"), flag),
    "driver_opts": texts_by_name,
    "ipam": fields({"config": each(_RANGE), "options": texts_by_name}),
    "labels": pairs,
}
"""The attributes of networks, volumes, configs and secrets."""
