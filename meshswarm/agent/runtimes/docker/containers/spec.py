"""Translate a task into the configuration of its container.

Field names are those of the engine's API (docs.docker.com/reference/api/engine).
"""

import io
import json
import math
import re
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, assert_never

from docker.utils import version_lt

from meshswarm.agent.devices import engine_requests, variables_of
from meshswarm.agent.runtimes.docker.containers.options import HOOKS, PRE_START, add_options
from meshswarm.agent.runtimes.docker.containers.pre_start_spec import steps_of
from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.ids import ClusterId, NodeId, ServiceId
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import FileForm, FileUse
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.oom_scores import score_of
from meshswarm.model.service import HealthCheck, TaskSpec
from meshswarm.model.task import Task
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.attachment import SPANS
from meshswarm.store.assignments import Assignment

PREFIX = "io.meshswarm."
"""The prefix of all our labels. Objects without them are never touched."""

NETWORK_LABEL = f"{PREFIX}network"
"""The label of a network with its full name, which is the same on every node."""

VOLUME_LABEL = f"{PREFIX}volume"
"""The label of an unnamed volume with its path in the slot's containers."""

HOOKS_LABEL = f"{PREFIX}hooks"
"""The label of a container with its hooks: what runs before its start, after it, and before its
stop."""

WALLED_LABEL = f"{PREFIX}walled"
"""The label of a container whose engine may pass on none of its DNS queries."""

NAMELESS = re.compile("[0-9a-f]{64}")
"""The form of volume names that the engine itself makes. Containers of earlier releases have such
volumes."""

FILES = "/run/meshswarm/files"
"""The directory of a task's files in the container, if the files may change while it runs."""

NS = 1_000_000_000

LEAST_RESERVATION_BYTES = 6 << 20
"""The smallest reservation of memory that engines accept. Smaller ones only guide placement."""

MAC_ADDRESS_SINCE = "1.44"
"""The first version of the engine's API that creates a container in several networks, with a
separate hardware address in each."""

_RECURSIVE: Mapping[str, dict[str, bool]] = {
    "enabled": {},
    "disabled": {"NonRecursive": True},
    "writable": {"ReadOnlyNonRecursive": True},
    "readonly": {"ReadOnlyForceRecursive": True},
}
"""The engine's options for mounts below the source of a bind mount."""


_SEEN = (FileForm.WHOLE, FileForm.FOLDER)

BOUNDED_LOGS = ("json-file", "local")
"""Log drivers that accept a size limit. Operators must limit others themselves."""


def own_filter(cluster_id: ClusterId, node_id: NodeId) -> dict[str, list[str]]:
    """Return the engine's filter for this node's containers, since several nodes may share an
    engine."""
    return {"label": [f"{PREFIX}cluster={cluster_id}", f"{PREFIX}node={node_id}"]}


def slot_labels(service_id: ServiceId, slot: int) -> dict[str, str]:
    """Return the labels that identify a slot, for its containers and volumes."""
    return {f"{PREFIX}service_id": service_id, f"{PREFIX}slot": str(slot)}


def own_labels(cluster_id: ClusterId, node_id: NodeId) -> dict[str, str]:
    """Return the labels of everything that this node creates."""
    return {f"{PREFIX}cluster": cluster_id, f"{PREFIX}node": node_id}


def helper_labels(cluster_id: ClusterId, node_id: NodeId) -> dict[str, str]:
    """Return the labels of the node's containers for a database's standby. They are not tasks."""
    return {f"{PREFIX}cluster": cluster_id, f"{PREFIX}helper_on": node_id}


def aliases_of(assignment: Assignment, use: NetworkUse) -> list[str]:
    """Return the container's names in a network: those that Compose gives it, and the service's
    full name. In a network across hosts they would hide the tasks on other hosts."""
    task = assignment.task
    if SPANS in use.endpoint:
        return []
    names = [*use.aliases, task.service_name]
    if task.stack is not None and not use.name.startswith(ENTRY):  # all stacks share that one
        key = task.service_name.removeprefix(f"{task.stack}_")
        names = [key, *names, *([f"{task.stack}-{key}-{task.slot}"] if task.slot else [])]
    return list(dict.fromkeys(names))


def labels_of(assignment: Assignment, cluster_id: ClusterId, node_id: NodeId) -> dict[str, str]:
    """Return the container's labels. Ours replace labels of the user with the same name."""
    task = assignment.task
    ours = {
        "cluster": cluster_id,
        "node": node_id,
        "service": task.service_name,
        "service_id": task.service_id,
        "task": task.id,
        "slot": str(task.slot),
        "revision": str(task.revision),
        "fencing": f"{task.fencing.term}.{task.fencing.index}",
    }
    if (stop_after_s := assignment.spec.stop_after_s) is not None:
        ours["stop_after"] = f"{stop_after_s:g}"
    if hooks := hooks_text(assignment):
        ours["hooks"] = hooks
    given = _swarm_labels(task, node_id) | dict(assignment.spec.labels)
    return given | {PREFIX + key: text for key, text in ours.items()}


def _swarm_labels(task: Task, node_id: NodeId) -> dict[str, str]:
    """Return the labels by which tools for Swarm find the containers of a service or stack."""
    labels = {
        "com.docker.swarm.node.id": node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.service_name,
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": task.name,
    }
    return labels | ({"com.docker.stack.namespace": task.stack} if task.stack else {})


def hooks_text(assignment: Assignment) -> str:
    """Return the task's hooks as the text of the container's label; empty if it has none."""
    given = dict(assignment.spec.options) | {PRE_START: steps_of(assignment)}
    hooks = {name: given[name] for name in HOOKS if given.get(name)}
    return json.dumps(hooks) if hooks else ""


def config_of(
    assignment: Assignment,
    labels: Mapping[str, str],
    *,
    traits: Traits,
    proxies: Mapping[str, str],
    log_bytes: int,
    files: Path,
) -> dict[str, Any]:
    """Return the body of `POST /containers/create`.

    The task has the engine's names of its networks. `files` has its configs and secrets.
    """
    spec, devices = assignment.spec, assignment.task.devices
    environment = dict(proxies) | variables_of(devices) | dict(spec.environment)
    unset = [name for name in spec.unset_variables if name not in spec.environment]
    environment = {name: text for name, text in environment.items() if name not in unset}
    host = _host_config(spec, traits.log_driver, log_bytes)
    host["OomScoreAdj"] = score_of(assignment.task.service_name)  # the options may replace it
    bind_files(host, _file_mounts(spec, files), traits)
    if requests := engine_requests(spec.devices, devices):
        host["DeviceRequests"] = requests
    config: dict[str, Any] = {
        "Image": spec.image,
        # A name without `=` removes the image's own variable.
        "Env": [*(f"{name}={text}" for name, text in environment.items()), *unset],
        "Labels": dict(labels),
        "StopTimeout": math.ceil(spec.stop_grace_period_s),
        "ExposedPorts": {_port_key(port): {} for port in spec.ports},
        "HostConfig": host,
    }
    _add_networks(assignment, config, traits.api_version)
    if spec.entrypoint is not None:
        config["Entrypoint"] = list(spec.entrypoint) or [""]  # [""] clears the image's
    if spec.command is not None:
        config["Cmd"] = list(spec.command)
    if spec.working_dir is not None:
        config["WorkingDir"] = spec.working_dir
    if spec.user is not None:
        config["User"] = spec.user
    if spec.stop_signal is not None:
        config["StopSignal"] = spec.stop_signal
    if spec.healthcheck_disabled:
        config["Healthcheck"] = {"Test": ["NONE"]}
    elif spec.healthcheck is not None:
        config["Healthcheck"] = _health_config(spec.healthcheck)
    config["ExposedPorts"] |= {key: {} for port in spec.exposed for key in _exposed(port)}
    add_options(config, spec.options)
    _limit_own_log(host, traits.log_driver, log_bytes)
    if spec.is_one_off:  # stdin closes with the client's, and only the client gets output
        config["StdinOnce"], host["LogConfig"] = True, {"Type": "none"}
    host |= _shared_modes(assignment.task, spec)
    _place_mac_address(config, traits.api_version)
    return config


def _log_limits(log_bytes: int) -> dict[str, str]:
    return {"max-size": str(log_bytes), "max-file": "2"}


def _limit_own_log(host: dict[str, Any], default_driver: str, log_bytes: int) -> None:
    """Add the node's limits if a service's `logging` would let a file grow without end."""
    own = host.get("LogConfig")
    if own and (own["Type"] or default_driver) == "json-file" and "max-size" not in own["Config"]:
        own["Config"] = _log_limits(log_bytes) | dict(own["Config"])


def _place_mac_address(config: dict[str, Any], api_version: str) -> None:
    """Put the container's hardware address where this engine expects it.

    Since API 1.44 that is the container's first network, before that the container itself. Engine
    29 ignores the older place, even for a container in the default network.
    """
    endpoints = config.get("NetworkingConfig", {}).get("EndpointsConfig", {})
    endpoint: dict[str, Any] = next(iter(endpoints.values()), {})
    if version_lt(api_version, MAC_ADDRESS_SINCE):
        if address := endpoint.pop("MacAddress", None):
            config.setdefault("MacAddress", address)
    elif address := config.pop("MacAddress", None):
        endpoint.setdefault("MacAddress", address)
        if config["HostConfig"].setdefault("NetworkMode", "bridge") == "bridge" and not endpoints:
            config["NetworkingConfig"] = {"EndpointsConfig": {"bridge": endpoint}}


def _exposed(port: str) -> list[str]:
    """Return the ports in `8080`, `8080/udp` or `8080-8082` in the engine's form: `8080/tcp`."""
    numbers, _, protocol = port.partition("/")
    first, _, last = numbers.partition("-")
    return [f"{number}/{protocol or 'tcp'}" for number in range(int(first), int(last or first) + 1)]


def _add_networks(assignment: Assignment, config: dict[str, Any], api_version: str) -> None:
    """Add the networks in which the container is created. Older engines take only the first.

    Engines 28.0 to 29.2 give a random hardware address to a container that joins a network later.
    Other hosts would not know that address, and would send its frames to all hosts.
    """
    spec = assignment.spec
    if spec.network_service is not None:
        config["HostConfig"]["NetworkMode"] = _main_container_of(assignment.task, spec)
    elif spec.network_mode is not None:
        config["HostConfig"]["NetworkMode"] = spec.network_mode.value
    elif spec.networks:
        config["HostConfig"]["NetworkMode"] = spec.networks[0].name
        uses = spec.networks[:1] if version_lt(api_version, MAC_ADDRESS_SINCE) else spec.networks
        endpoints = {use.name: endpoint_of(assignment, use) for use in uses}
        config["NetworkingConfig"] = {"EndpointsConfig": endpoints}


def join_networks(assignment: Assignment, config: dict[str, Any], api_version: str) -> None:
    """Give the configuration of another container the networks and addresses of this task."""
    _add_networks(assignment, config, api_version)
    _place_mac_address(config, api_version)


def _shared_modes(task: Task, spec: TaskSpec) -> dict[str, str]:
    """Return how a sidecar shares processes and memory with its main container."""
    owners = {"PidMode": spec.pid_service, "IpcMode": spec.ipc_service}
    return {
        mode: _main_container_of(task, spec) for mode, owner in owners.items() if owner is not None
    }


def _main_container_of(task: Task, spec: TaskSpec) -> str:
    """Return the engine's value for sharing a namespace: `container:` and the name of the other
    container."""
    return f"container:{spec.main_service}.{task.slot or task.node_id}.{task.network_task}"


def endpoint_of(assignment: Assignment, use: NetworkUse) -> dict[str, Any]:
    """Return the container's names, addresses and options in a network."""
    own = use.endpoint
    addresses = {
        "IPv4Address": own.get("ipv4_address"),
        "IPv6Address": own.get("ipv6_address"),
        "LinkLocalIPs": own.get("link_local_ips"),
    }
    endpoint: dict[str, Any] = {"Aliases": aliases_of(assignment, use)}
    if given := {key: value for key, value in addresses.items() if value}:
        endpoint["IPAMConfig"] = given
    if "mac_address" in own:
        endpoint["MacAddress"] = own["mac_address"]
    if "driver_opts" in own:
        endpoint["DriverOpts"] = own["driver_opts"]
    return endpoint


def _host_config(spec: TaskSpec, log_driver: str, log_bytes: int) -> dict[str, Any]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in spec.ports:
        published = str(port.published or "")
        binding = {"HostIp": port.host_ip, "HostPort": published}
        bindings.setdefault(_port_key(port), []).append(binding)
    host: dict[str, Any] = {
        "RestartPolicy": {"Name": "no"},  # replacing is the cluster's decision
        "PortBindings": bindings,
        "Binds": [_bind(mount) for mount in spec.mounts if _is_bind_text(mount)],
        "Mounts": [mount_of(mount) for mount in spec.mounts if not _is_bind_text(mount)],
    }
    if log_driver in BOUNDED_LOGS:
        host["LogConfig"] = {"Type": log_driver, "Config": _log_limits(log_bytes)}
    if spec.limits.nano_cpus:
        host["NanoCpus"] = spec.limits.nano_cpus
    if spec.limits.memory_bytes:
        host["Memory"] = spec.limits.memory_bytes
    if spec.reservations.memory_bytes >= LEAST_RESERVATION_BYTES:
        host["MemoryReservation"] = spec.reservations.memory_bytes
    if spec.limits.pids:
        host["PidsLimit"] = spec.limits.pids
    return host


def _health_config(check: HealthCheck) -> dict[str, Any]:
    """Return the health check for the engine, which replaces zeros by values of the image's own
    check.

    Engines before version 25 ignore the start interval.
    """
    values = {
        "interval": round(check.interval_s * NS),
        "timeout": round(check.timeout_s * NS),
        "retries": check.retries,
        "start_period": round(check.start_period_s * NS),
        "start_interval": round(check.start_interval_s * NS) if check.start_period_s else 0,
    }
    given = {name: 0 if name in check.inherited else value for name, value in values.items()}
    return {
        "Test": list(check.test),
        "Interval": given["interval"],
        "Timeout": given["timeout"],
        "Retries": given["retries"],
        "StartPeriod": given["start_period"],
        "StartInterval": given["start_interval"],
    }


def _port_key(port: Port) -> str:
    return f"{port.target}/{port.protocol.value}"


def _is_bind_text(mount: Mount) -> bool:
    """Return whether the mount needs the engine's older text form.

    Only that form creates missing directories and changes SELinux labels.
    """
    if mount.kind is MountKind.VOLUME:
        return mount.selinux is not None and mount.can_be_labelled
    is_plain = mount.recursive == "enabled"
    return mount.kind is MountKind.BIND and (
        mount.selinux is not None or (mount.create_host_path and is_plain)
    )


def _bind(mount: Mount) -> str:
    options = [
        mount.propagation,
        mount.selinux,
        "ro" if mount.read_only else None,
        "nocopy" if mount.no_copy else None,
    ]
    return f"{mount.source}:{mount.target}:{','.join(filter(None, options)) or 'rw'}"


def bind_files(host: dict[str, Any], mounts: list[tuple[str, str]], traits: Traits) -> None:
    """Mount files that the node has written, given as sources and targets.

    With SELinux this takes the older text form, since only that gives the files a label that
    containers can read.
    """
    for source, target in mounts:
        if traits.has_selinux:
            host["Binds"].append(f"{source}:{target}:ro,z")
        else:
            host["Mounts"].append(
                {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}
            )


def _file_mounts(spec: TaskSpec, files: Path) -> list[tuple[str, str]]:
    """Return the sources and targets of the mounts for configs and secrets.

    A file that is mounted by itself never changes. So if files may change, their directory is
    mounted instead.
    """
    if spec.files and spec.reload is not None:
        return [(str(files), FILES)]
    return [(str(files / str(n)), use.target) for n, use in _mounted(spec)]


def _mounted(spec: TaskSpec) -> list[tuple[int, FileUse]]:
    """Return the files and folders that the container sees, with their numbers in the directory."""
    return [(n, use) for n, use in enumerate(spec.files) if use.form in _SEEN]


def links_of(spec: TaskSpec) -> dict[str, str]:
    """Return the symbolic links to create in the container, by their paths.

    If files may change, the container reaches them through these links.
    """
    if spec.reload is None:
        return {}
    return {use.target: f"{FILES}/{number}" for number, use in _mounted(spec)}


def archive_of(links: Mapping[str, str]) -> bytes:
    """Return symbolic links as a tar archive. The engine creates missing directories."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path, leads_to in links.items():
            member = tarfile.TarInfo(path.lstrip("/"))
            member.type, member.linkname, member.mode = tarfile.SYMTYPE, leads_to, 0o777
            archive.addfile(member)
    return packed.getvalue()


def mount_of(mount: Mount) -> dict[str, Any]:
    """Return the mount in the engine's form."""
    options: dict[str, Any]
    made: dict[str, Any] = {
        "Type": mount.kind.value,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
    }
    match mount.kind:
        case MountKind.BIND:
            options = {"Propagation": mount.propagation} | _RECURSIVE[mount.recursive]
            made |= {"Source": mount.source, "BindOptions": options}
        case MountKind.VOLUME | MountKind.PROJECT:
            driver = {"Name": mount.driver or "local", "Options": dict(mount.driver_options)}
            options = {"NoCopy": mount.no_copy}
            if mount.subpath:
                options["Subpath"] = mount.subpath
            if not mount.external:
                options |= {"Labels": dict(mount.labels), "DriverConfig": driver}
            made |= {"Source": mount.source or "", "VolumeOptions": options}
        case MountKind.IMAGE:
            made |= {"Source": mount.source, "ImageOptions": {"Subpath": mount.subpath}}
        case MountKind.TMPFS:
            tmpfs = {"SizeBytes": mount.size_bytes, "Mode": mount.mode}
            made["TmpfsOptions"] = {name: n for name, n in tmpfs.items() if n}
        case _:
            assert_never(mount.kind)
    return made
