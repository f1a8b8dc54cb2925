"""Read further options of containers: capabilities, kernel settings, devices.

The cluster does not interpret these options. They reach the engine of the node as Compose would
pass them. `TaskSpec.options` holds them by their names in Compose, as plain values.
"""

import ipaddress
from collections.abc import Callable
from functools import partial
from typing import Any

from meshswarm.compose.attributes import parse_text, value_types
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.notation import Attribute, Rows, later, under, yes
from meshswarm.compose.attributes.value_types import applied, flag, text, whole, written
from meshswarm.compose.convert import placeholders
from meshswarm.compose.convert.shared_namespaces import NamespaceOwner, owner_in
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model import oom_scores

MAX_COUNT = 2**63 - 1
"""The largest number that an engine accepts."""

_CONTAINERS_ONLY = "it is for containers"

Plain = Any
"""A string, number, boolean, list or dictionary, as it is sent to the engine."""


# --- shapes -------------------------------------------------------------------------------------

_ANY_WHOLE = partial(whole, outside=NotRunnable, fraction=NotRunnable)
"""A shape for whole numbers where Compose reads every number."""


def one_or_more(cursor: Cursor) -> list[str]:
    """Read a string or a list of strings."""
    return [text(cursor)] if cursor.is_text else list(value_types.list_of(text)(cursor))


def tmpfs(cursor: Cursor) -> list[str]:
    """Read directories in memory: `PATH`, or `PATH:OPTIONS`."""
    found = one_or_more(cursor)
    paths = [text.partition(":")[0] for text in dict.fromkeys(found)]
    for path in sorted({path for path in paths if paths.count(path) > 1}):
        cursor.not_in_compose(f"`{path:.80}` is here twice")
    return found


def texts_of(cursor: Cursor) -> list[str]:
    """Read a list of strings."""
    return list(value_types.list_of(text)(cursor))


def different_texts(cursor: Cursor) -> list[str]:
    """Read a list of strings without duplicates."""
    return list(value_types.different(text)(cursor))


def groups(cursor: Cursor) -> list[str]:
    """Read the names or numbers of groups."""
    return list(value_types.different(value_types.text_or_number)(cursor))


def log_options(cursor: Cursor) -> dict[str, str]:
    """Read a mapping of strings and numbers. A missing value is ""."""
    places = (cursor.entries(named=True) or {}).items()
    empty = {key: "" for key, place in places if place.is_null}
    given = {
        key: applied(value_types.text_or_number, place) for key, place in places if key not in empty
    }
    return empty | {key: value for key, value in given.items() if value is not None}


def storage_options(cursor: Cursor) -> dict[str, str]:
    """Read a mapping of strings and numbers."""
    if not cursor.is_list:
        return value_types.options(cursor)
    cursor.not_in_compose("must be a mapping: write `size: 10G`")
    return pairs(cursor)


def pairs(cursor: Cursor) -> dict[str, str]:
    """Read `KEY: VALUE` or `- KEY=VALUE`. A missing value is ""."""
    return value_types.labels(cursor)


def size(cursor: Cursor) -> int:
    """Read a number of bytes, or a string with a unit."""
    found: int = written(parse_text.size, number=True)(cursor)
    return found


def swap(cursor: Cursor) -> int:
    """Read a number of bytes, or -1 for no limit."""
    return -1 if str(cursor.scalar()) == "-1" else size(cursor)


def swappiness(cursor: Cursor) -> int:
    """Read a number from 0 to 100, or -1 for that of the host. Compose reads it as a size."""
    if cursor.is_text and not text(cursor).removeprefix("-").isdigit():
        raise NotRunnable(f"must be from 0 to 100, not {parse_text.size(text(cursor))}")
    return int(_ANY_WHOLE(-1, 100)(cursor))


def microseconds(cursor: Cursor) -> int:
    """Read a number of microseconds, or a duration with a unit."""
    if cursor.is_text and not text(cursor).removeprefix("-").isdigit():
        found = parse_text.duration(text(cursor))
        cursor.not_in_compose(f"write {1e6 * found:.0f}: it is a number of microseconds")
        return round(1e6 * found)
    return int(_ANY_WHOLE(-1, MAX_COUNT)(cursor))


def ulimits(cursor: Cursor) -> dict[str, dict[str, int]]:
    """Read limits by name: one number, or `soft` and `hard`."""
    found: dict[str, dict[str, int]] = {}
    for name, place in (cursor.entries(named=True) or {}).items():
        if place.is_mapping:
            both: Section | None = applied(value_types.section, place)
            if both is not None and not {"soft", "hard"} <= both.places.keys():
                place.fault("needs `soft` and `hard`")
            elif both is not None and {"soft", "hard"} <= both.values.keys():
                found[name] = {"soft": both.get("soft"), "hard": both.get("hard")}
        elif (limit := applied(whole(-1, MAX_COUNT), place)) is not None:
            found[name] = {"soft": limit, "hard": limit}
    return found


def devices(cursor: Cursor) -> list[dict[str, str]]:
    """Read devices of the host: `SOURCE[:TARGET[:rwm]]`, or mappings."""
    return [found for item in cursor.items() if (found := applied(_device, item)) is not None]


def _device(cursor: Cursor) -> dict[str, str] | None:
    if cursor.is_mapping:
        long: Section | None = value_types.section(cursor)
        if long is None or "source" not in long.values:
            cursor.fault("needs a `source`: the device on the host")
            return None
        if not long.get("target"):
            cursor.not_in_compose("needs a `target`: the path in the container")
        source = long.get("source")
        target, permissions = long.get("target", source), long.get("permissions", "rwm")
        return {"source": source, "target": target, "permissions": permissions}
    parts = text(cursor).split(":")
    if not parts[0] or len(parts) > 3:
        kind = Unfit if len(parts) > 3 else NotRunnable
        raise kind(f"`{text(cursor):.80}` is not a device; write SOURCE[:TARGET[:rwm]]")
    source, target, permissions = (*parts, "", "")[:3]
    return {"source": source, "target": target or source, "permissions": permissions or "rwm"}


def gpus(cursor: Cursor) -> list[dict[str, Plain]]:
    """Read `all`, or a list of `{driver, count, device_ids, capabilities, options}`."""
    if cursor.is_text:
        if text(cursor) != "all":
            raise Unfit(f"must be `all` or a list, not `{text(cursor):.40}`")
        return [{"count": -1}]
    found: list[dict[str, Plain]] = []
    for item in cursor.items():
        one: Section | None = applied(value_types.section, item)
        if one is not None:
            if {"count", "device_ids"} <= one.places.keys():
                one.at("count").fault("say either `count` or `device_ids`")
            given = dict(one.values)
            count = given.get("count", 0 if "device_ids" in given else "all")
            found.append({**given, "count": -1 if count == "all" else count})
    return found


def hooks(cursor: Cursor) -> list[dict[str, Plain]]:
    """Read commands that run in the container, with their user, directory and variables."""
    found: list[dict[str, Plain]] = []
    for item in cursor.items():
        one: Section | None = applied(value_types.section, item)
        if one is None:
            continue
        if not one.get("command"):
            if "command" not in one.places:
                item.fault("needs a `command`")
            elif not one.is_wrong("command"):
                item.cannot_run("needs a `command`: this one is empty")
            continue
        variables = _variables(cursor, one)
        environment = {name: text for name, text in variables.items() if text is not None}
        found.append(
            {**one.values, "command": list(one.get("command")), "environment": environment}
        )
    return found


def init_steps(cursor: Cursor) -> list[dict[str, Plain]]:
    """Read the containers that run to their end before the service's own container.

    Each has the settings of the service, except for those that are given here.
    """
    found: list[dict[str, Plain]] = []
    for item in cursor.items():
        one: Section | None = applied(value_types.section, item)
        if one is None:
            continue
        if not one.places.keys() & _RUNS_SOMETHING:
            item.cannot_run(
                "needs a `command` or an `image`; else it runs what the service itself runs"
            )
        words = {key: list(one.values[key]) for key in _WORDS & one.values.keys()}
        found.append({**one.values, **words, "environment": _variables(cursor, one)})
    return found


_WORDS = {"command", "entrypoint"}
_RUNS_SOMETHING = _WORDS | {"image"}


def _variables(cursor: Cursor, section: Section) -> dict[str, str | None]:
    """Return the variables of the section.

    A variable without a value gets it from the process or `.env`, or is None if neither sets it.
    """
    given: dict[str, str | None] = section.get("environment", {})
    outer = cursor.session.variables
    return {name: outer.get(name) if text is None else text for name, text in given.items()}


def gpu_count(cursor: Cursor) -> int | str:
    """Read a number, or `all`, which `docker compose config` prints as -1."""
    if cursor.scalar() in ("all", -1, "-1"):
        return "all"
    found: int = whole(1, 1_000)(cursor)
    return found


def logging(cursor: Cursor) -> dict[str, Plain] | None:
    """Read the driver for the container's output, and its options."""
    one: Section | None = value_types.section(cursor)
    return None if one is None else dict(one.values)


def hosts(cursor: Cursor) -> list[str]:
    """Read names with their addresses: `NAME=ADDRESS`, `NAME:ADDRESS`, or a mapping."""
    found: list[str] = []
    if cursor.is_mapping:
        for name, place in (cursor.entries(named=True) or {}).items():
            given = place.items() if place.is_list else (place,)
            found += [f"{name}:{_address(text(address))}" for address in given]
        return found
    for item in cursor.items():
        given_text = applied(text, item)
        if given_text is None:
            continue
        sign = "=" if "=" in given_text else ":"
        name, found_sign, address = given_text.partition(sign)
        if not name or not address:
            said = f"`{given_text:.80}` is not a host; write NAME=ADDRESS"
            (item.cannot_run if name and found_sign else item.fault)(said)
            continue
        try:
            found.append(f"{name}:{_address(address)}")
        except Unfit as error:
            item.refuse(error)
    return found


def _address(given: str) -> str:
    """Return an IP address, or `host-gateway`, which the engine replaces."""
    if given == "host-gateway":
        return given
    try:
        return str(ipaddress.ip_address(given.removeprefix("[").removesuffix("]")))
    except ValueError:
        raise NotRunnable(f"`{given:.60}` is neither an IP address nor `host-gateway`") from None


def weights(cursor: Cursor) -> dict[str, Plain] | None:
    """Read `blkio_config`: the container's weight and limits for block devices."""
    one: Section | None = value_types.section(cursor)
    if one is None:
        return None
    return {
        key: [dict(item.values) for item in value] if isinstance(value, tuple) else value
        for key, value in one.values.items()
    }


def api_socket(cursor: Cursor) -> bool:
    """Read whether the container may control the engine of its node. Only false is possible."""
    if value_types.strict_flag(cursor):
        cursor.cannot_run(
            "your logins to registries stay on this host. If you trust the image, mount the "
            "engine's socket: `volumes: [/var/run/docker.sock:/var/run/docker.sock]`"
        )
    return False


def control_group(cursor: Cursor) -> str:
    """Read the namespace of control groups: `host` or `private`."""
    if text(cursor) not in ("host", "private"):
        raise Unfit(f"must be `host` or `private`, not `{text(cursor):.40}`")
    return text(cursor)


def namespace(*words: str, is_shared: bool = False) -> Callable[[Cursor], str | NamespaceOwner]:
    """Return a shape that reads one of these words.

    With `is_shared`, another service or container of the file may be named instead.
    """

    def read(cursor: Cursor) -> str | NamespaceOwner:
        word = text(cursor)
        if word in words:
            return word
        if is_shared and (owner := owner_in(word)):
            return owner
        others = ["`service:NAME`"] if is_shared else []
        allowed = " or ".join([*(f"`{word}`" for word in words if word), *others])
        if word.startswith(("service:", "container:")):
            what = word.partition(":")[0]
            raise NotRunnable(
                f"engines cannot share this namespace of another {what}: write {allowed}, "
                "or remove the key"
            )
        raise NotRunnable(f"must be {allowed}, not `{word:.40}`")

    return read


# --- rows of the attribute table ------------------------------------------------------------------


def _given(path: str, shape: Callable[[Cursor], Any], summary: str) -> Attribute:
    return yes(path, shape, summary, not_in_process=_CONTAINERS_ONLY)


_RATE_KEYS = ("device_read_bps", "device_read_iops", "device_write_bps", "device_write_iops")

OPTIONS: Rows = (
    _given("annotations", pairs, "Annotations for the low-level runtime"),
    _given("blkio_config", weights, "The share of block devices"),
    _given("cap_add", texts_of, "Capabilities to add: NET_ADMIN"),
    _given("cap_drop", texts_of, "Capabilities to remove: ALL"),
    _given("cgroup", control_group, "Control group namespace: host or private"),
    _given("cgroup_parent", text, "The parent control group"),
    _given("cpu_count", whole(0, 10_000), "Processors (Windows)"),
    _given("cpu_percent", whole(0, 100, outside=Unfit), "Share of all processors (Windows)"),
    _given("cpu_period", microseconds, "Period of the scheduler in microseconds"),
    _given("cpu_quota", microseconds, "Processor time in each period"),
    _given("cpu_rt_period", microseconds, "The period for real-time tasks"),
    _given("cpu_rt_runtime", microseconds, "Real-time processor time in each period"),
    _given("cpu_shares", _ANY_WHOLE(0, 2**18), "The weight among other containers (1024)"),
    _given("cpuset", text, "The processors to use: 0-3 or 0,1"),
    _given("device_cgroup_rules", different_texts, "Rules for devices: c 1:3 mr"),
    _given("devices", devices, "Devices of the host: /dev/ttyUSB0, /dev/a:/dev/b:rwm"),
    _given("dns", one_or_more, "Name servers"),
    _given("dns_opt", texts_of, "Options of the resolver"),
    _given("dns_search", one_or_more, "The domains in which short names are searched"),
    _given("domainname", text, "Domain of the container's own name"),
    _given("extra_hosts", hosts, "Further host names with their addresses: db=10.0.0.5"),
    _given("gpus", gpus, "Graphics processors of the host: all"),
    _given("group_add", groups, "Further groups of the user"),
    _given("hostname", placeholders.checked, "The host name in the container"),
    _given("init", flag, "true: a small init process forwards signals and reaps ended processes"),
    _given(
        "ipc",
        namespace("host", "private", "shareable", "none", "", is_shared=True),
        "Shared memory: host, private, shareable, none, or service:NAME: that of another service",
    ),
    _given("isolation", text, "Isolation technology (Windows)"),
    _given("logging", logging, "The logging driver and its options"),
    _given("mac_address", text, "Hardware address in its first network"),
    _given("mem_swappiness", swappiness, "How likely memory is swapped out (0 to 100)"),
    _given("memswap_limit", swap, "Memory and swap together; -1: no limit"),
    _given("oom_kill_disable", flag, "true: do not kill the container when memory runs out"),
    _given(
        "oom_score_adj",
        whole(-1000, 1000, outside=Unfit),
        f"How likely the container is killed when memory runs out ({oom_scores.TASK})",
    ),
    _given(
        "pid",
        namespace("host", "", is_shared=True),
        "The processes that the container sees: host, or service:NAME for those of another service",
    ),
    _given("post_start", hooks, "Commands that run in the container after its start"),
    _given(
        "pre_start",
        init_steps,
        "Containers that run to their end, in order, before the service's own starts",
    ),
    _given("pre_stop", hooks, "Commands that run in the container before it is stopped"),
    _given("privileged", flag, "true: the container may do all that root on the host may do"),
    _given("read_only", flag, "true: the root file system is read-only"),
    _given("runtime", text, "The name of the low-level runtime in the engine: runsc"),
    _given("security_opt", different_texts, "Labels and profiles: no-new-privileges:true"),
    _given("shm_size", size, "Size of /dev/shm (64m)"),
    _given("stdin_open", flag, "true: standard input stays open"),
    _given("storage_opt", storage_options, "Options of the storage driver: size"),
    _given("sysctls", pairs, "Kernel parameters: net.core.somaxconn"),
    _given("tmpfs", tmpfs, "Directories in memory: /run:size=64m"),
    _given("tty", flag, "true: the container has a terminal"),
    _given("ulimits", ulimits, "The limits of processes: nofile"),
    _given("userns_mode", namespace("host", ""), "host: user ids as on the host"),
    _given("uts", namespace("host", ""), "host: the host's own name"),
)
"""The attributes that are passed to the engine unchanged."""

NAMES = frozenset(row.path for row in OPTIONS)

_RATES = tuple(
    row
    for key in _RATE_KEYS
    for row in (
        yes(key, value_types.list_of(value_types.section), "Limits for devices"),
        yes(f"{key}.*.path", text, "The device: /dev/sda"),
        yes(f"{key}.*.rate", written(parse_text.size, number=True), "Bytes or operations a second"),
    )
)

ULIMIT: Rows = (
    yes("soft", whole(-1, MAX_COUNT), "The initial limit"),
    yes("hard", whole(-1, MAX_COUNT), "The largest limit that processes may set"),
)

_HOOK: Rows = (
    yes("command", value_types.command, "The command", nullable=True),
    yes("user", text, "The user; default: that of the container"),
    yes("working_dir", text, "The working directory; default: that of the container"),
    yes("environment", value_types.environment, "Further variables"),
    yes("privileged", flag, "true: the command may do all that root on the host may do"),
)

_INIT_STEP: Rows = (
    yes("image", text, "The image; default: that of the service"),
    yes(
        "command",
        value_types.command,
        "The command; default: that of the service",
        nullable=True,
    ),
    yes(
        "entrypoint",
        value_types.command,
        "The entrypoint; default: that of the service",
        nullable=True,
    ),
    yes("user", text, "The user; default: that of the service"),
    yes("working_dir", text, "The working directory; default: that of the service"),
    yes("environment", value_types.environment, "Variables in addition to those of the service"),
    yes("privileged", flag, "true: the command may do all that root on the host may do"),
    yes("per_replica", flag, "true: before each task; false (default): for one replica only"),
    *later("volumes", "mount it in the service: its `pre_start` containers have all its volumes"),
    *later(
        """annotations blkio_config cap_add cap_drop cgroup cgroup_parent configs cpu_count
        cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset
        credential_spec device_cgroup_rules devices dns dns_opt dns_search domainname env_file
        extra_hosts gpus group_add hostname init ipc isolation label_file labels logging mac_address
        mem_limit mem_reservation mem_swappiness memswap_limit models network_mode networks
        oom_kill_disable oom_score_adj pid pids_limit platform pull_policy pull_refresh_after
        read_only runtime secrets security_opt shm_size stop_grace_period stop_signal storage_opt
        sysctls tmpfs ulimits use_api_socket userns_mode uts volumes_from""",
        "the container has what the service has; set it there",
    ),
)

DETAILS: Rows = (
    *under("post_start.*", *_HOOK),
    *under("pre_start.*", *_INIT_STEP),
    *under("pre_stop.*", *_HOOK),
    *under("logging", yes("driver", text, "json-file, local, journald, ..."),
           yes("options", log_options, "Options of the driver: max-size")),
    *under("ulimits.*", *ULIMIT),
    *under("devices.*", yes("source", text, "The device on the host"),
           yes("target", text, "The path in the container"),
           yes("permissions", text, "r, w and m (rwm)")),
    *under("gpus.*", yes("driver", text, "nvidia"),
           yes("count", gpu_count, "The number of devices, or all"),
           yes("device_ids", different_texts, "The ids of the devices"),
           yes("capabilities", different_texts, "[gpu]"),
           yes("options", pairs, "The options of the driver")),
    *under("blkio_config", yes("weight", whole(0, 1000), "The weight among other containers"),
           yes("weight_device", value_types.list_of(value_types.section),
               "The weights for single devices"),
           yes("weight_device.*.path", text, "The device"),
           yes("weight_device.*.weight", whole(0, 1000), "The weight"), *_RATES),
)  # fmt: skip


def options_of(section: Section) -> dict[str, Plain]:
    """Return the options that a service sets, as plain values."""
    given = {key: section.values[key] for key in sorted(NAMES & section.values.keys())}
    if 0 < given.get("oom_score_adj", 0) < oom_scores.TASK:
        section.at("oom_score_adj").warn(
            f"is below the {oom_scores.TASK} of other tasks, so the kernel kills this service "
            f"after them; write more than {oom_scores.TASK} to have it killed first"
        )
    return {key: value for key, value in given.items() if not isinstance(value, NamespaceOwner)}
