"""Write the services of a Docker swarm as Compose files. Pure."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from meshswarm.agent.runtimes.docker.swarm_reading import attachments
from meshswarm.api.docker.specs import shape
from meshswarm.api.docker.specs.shape import STACK_LABEL
from meshswarm.compose.resolved.canonical import with_doubled_dollars

# --- one service, from Docker's `ServiceSpec` -----------------------------------------------------

Json = dict[str, Any]

IMAGE_LABEL = "com.docker.stack.image"

_MODES = {"Global": "global", "ReplicatedJob": "replicated-job", "GlobalJob": "global-job"}


def duration(nanoseconds: int) -> str:
    """Return a duration in the largest unit that keeps it exact."""
    units = (("h", 3_600 * 10**9), ("m", 60 * 10**9), ("s", 10**9), ("ms", 10**6), ("us", 1_000))
    fitting = (f"{nanoseconds // size}{unit}" for unit, size in units if nanoseconds % size == 0)
    return next(fitting, f"{nanoseconds}ns") if nanoseconds else "0s"


def _size(count: int) -> str:
    units = (("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("", 1))
    return next(f"{count // size}{unit}" for unit, size in units if count % size == 0)


def _cpus(nano_cpus: int) -> str:
    return f"{nano_cpus / 1e9:.9f}".rstrip("0").rstrip(".")


def renamed(fields: Json | None, **rules: str | tuple[str, Callable[[Any], object]]) -> Json:
    """Return the fields that are set, under their new names. A rule may also convert the value."""
    found = {}
    for key, rule in rules.items():
        if value := (fields or {}).get(key):
            found[rule if isinstance(rule, str) else rule[0]] = (
                value if isinstance(rule, str) else rule[1](value)
            )
    return found


def filled(fields: Json) -> Json:
    """Return the fields without the empty ones. 0 and false stay."""
    return {key: value for key, value in fields.items() if value not in (None, "", [], {})}


def own_labels(labels: Mapping[str, str] | None) -> dict[str, str]:
    """Return the labels without those that `docker stack deploy` adds."""
    added = (shape.STACK_LABEL, IMAGE_LABEL)
    return {key: value for key, value in (labels or {}).items() if key not in added}


def compose_service(service: Json) -> Json:
    """Return the service. The caller adds what refers to networks, volumes, secrets and configs."""
    spec = service["Spec"]
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    variables = (variable.partition("=") for variable in container.get("Env") or ())
    hosts = (host.split() for host in container.get("Hosts") or ())
    limits = container.get("Ulimits") or ()
    return filled(
        {
            "image": _image(spec),
            **renamed(container, Command="entrypoint", Args="command", Dir="working_dir"),
            **renamed(container, User="user", StopSignal="stop_signal", **shape.SAME_OPTIONS),
            **renamed(container.get("DNSConfig"), **shape.DNS_OPTIONS),
            **renamed(container, StopGracePeriod=("stop_grace_period", duration)),
            "environment": {name: value for name, has_value, value in variables if has_value},
            "labels": own_labels(container.get("Labels")),
            "ports": [_port(port) for port in service.get("Endpoint", {}).get("Ports") or ()]
            or [_port(port) for port in spec.get("EndpointSpec", {}).get("Ports") or ()],
            "extra_hosts": [f"{name}={words[0]}" for words in hosts for name in words[1:]],
            "ulimits": {
                limit["Name"]: {"soft": limit["Soft"], "hard": limit["Hard"]} for limit in limits
            },
            "security_opt": list(_security(container.get("Privileges") or {})),
            "healthcheck": _health(container.get("Healthcheck")),
            "logging": renamed(task.get("LogDriver"), Name="driver", Options="options"),
            "deploy": _deploy(spec),
            "x-meshswarm": renamed(
                spec["Mode"].get("ReplicatedJob"), MaxConcurrent="max_concurrent"
            ),
        }
    )


def _image(spec: Json) -> str:
    """Return the image without the digest that Swarm has added. One that the user wrote stays."""
    image: str = spec["TaskTemplate"]["ContainerSpec"]["Image"]
    tag = image.partition("@")[0]
    has_tag = ":" in tag.rpartition("/")[2]
    return tag if has_tag and (spec.get("Labels") or {}).get(IMAGE_LABEL) != image else image


def _port(port: Json) -> Json:
    keys = {"TargetPort": "target", "PublishedPort": "published", "Protocol": "protocol"}
    return renamed(port, **keys) | {"mode": port.get("PublishMode") or "ingress"}


def _health(check: Json | None) -> Json:
    times = {key: (name, duration) for key, name in shape.HEALTH_TIMES.items()}
    return renamed(check, Test="test", Retries="retries", **times)


def _security(privileges: Json) -> Iterator[str]:
    context = privileges.get("SELinuxContext") or {}
    if context.get("Disable"):
        yield "label=disable"
    for key in ("User", "Role", "Type", "Level"):
        if context.get(key):
            yield f"label={key.lower()}:{context[key]}"
    if privileges.get("NoNewPrivileges"):
        yield "no-new-privileges=true"
    if (privileges.get("Seccomp") or {}).get("Mode") == "unconfined":
        yield "seccomp=unconfined"
    if (privileges.get("AppArmor") or {}).get("Mode") == "disabled":
        yield "apparmor=unconfined"


def _deploy(spec: Json) -> Json:
    task, ((mode, counts),) = spec["TaskTemplate"], spec["Mode"].items()
    placement, resources = task.get("Placement") or {}, task.get("Resources") or {}
    spread = [
        preference["Spread"]["SpreadDescriptor"]
        for preference in placement.get("Preferences") or ()
    ]
    amounts = {"NanoCPUs": ("cpus", _cpus), "MemoryBytes": ("memory", _size)}
    usual_restart = {} if mode.endswith("Job") else {"condition": "any"}  # Swarm's default
    is_round_robin = spec.get("EndpointSpec", {}).get("Mode") == "dnsrr"
    return filled(
        {
            "mode": _MODES.get(mode),
            "replicas": counts.get("Replicas", counts.get("TotalCompletions")),
            "labels": own_labels(spec.get("Labels")),
            "endpoint_mode": "dnsrr" if is_round_robin else None,
            "placement": filled(
                renamed(placement, Constraints="constraints", MaxReplicas="max_replicas_per_node")
                | {"preferences": [{"spread": key} for key in spread]}
            ),
            "resources": filled(
                {
                    "limits": renamed(resources.get("Limits"), Pids="pids", **amounts),
                    "reservations": renamed(
                        resources.get("Reservations"),
                        GenericResources=("generic_resources", _generic),
                        **amounts,
                    ),
                }
            ),
            "restart_policy": usual_restart
            | renamed(
                task.get("RestartPolicy"),
                Condition="condition",
                Delay=("delay", duration),
                MaxAttempts="max_attempts",
                Window=("window", duration),
            ),
            "update_config": _rollout(spec.get("UpdateConfig")),
            "rollback_config": _rollout(spec.get("RollbackConfig")),
        }
    )


def _generic(resources: list[Json]) -> list[Json]:
    counted = (
        resource["DiscreteResourceSpec"]
        for resource in resources
        if "DiscreteResourceSpec" in resource
    )
    return [
        {"discrete_resource_spec": renamed(resource, Kind="kind", Value="value")}
        for resource in counted
    ]


def _rollout(config: Json | None) -> Json:
    if not config:
        return {}
    return {"parallelism": config.get("Parallelism", 0)} | renamed(
        config,
        Delay=("delay", duration),
        FailureAction="failure_action",
        Monitor=("monitor", duration),
        MaxFailureRatio="max_failure_ratio",
        Order="order",
    )


def compose_mount(mount: Json, source: str | None) -> Json:
    """Return a mount in the long form. `source` is a path, or the key of a volume."""
    bind = mount.get("BindOptions") or {}
    recursive = next((word for flag, word in shape.RECURSIVE.items() if bind.get(flag)), None)
    of_bind = renamed(bind, Propagation="propagation", CreateMountpoint="create_host_path")
    return filled(
        {
            "type": mount.get("Type", "bind"),
            "source": source,
            **renamed(mount, Target="target", ReadOnly="read_only"),
            "bind": filled(of_bind | {"recursive": recursive}),
            "volume": renamed(mount.get("VolumeOptions"), NoCopy="nocopy", Subpath="subpath"),
            "image": renamed(mount.get("ImageOptions"), Subpath="subpath"),
            "tmpfs": renamed(mount.get("TmpfsOptions"), SizeBytes="size", Mode="mode"),
        }
    )


# --- the file of a stack, with what its services refer to -----------------------------------------

LOOSE = "swarm"
"""The stack of the services that have none in Swarm."""

_PREDEFINED = ("host", "bridge", "none")


def stack_of(service: Json) -> str:
    """Return the stack to which a service goes."""
    spec = service["Spec"]
    stack = (spec.get("Labels") or {}).get(STACK_LABEL)
    return stack if stack and spec["Name"].startswith(f"{stack}_") else LOOSE


def project_name(stack: str) -> str:
    """Return the stack's name as Compose allows it. It is also the name of its file."""
    return re.sub(r"[^a-z0-9_-]", "-", stack.lower()).lstrip("-_") or LOOSE


class StackFile:
    """Collects one file. Networks, volumes, secrets and configs keep their names."""

    def __init__(self, stack: str, networks: Mapping[str, Json]) -> None:
        self.name = project_name(stack)
        self._stack = stack
        self._networks = networks
        self._parts: dict[str, Json] = {
            part: {} for part in ("services", "networks", "volumes", "secrets", "configs")
        }

    @property
    def document(self) -> Json:
        """The file, in which no `$` begins a variable."""
        escaped: Json = with_doubled_dollars(filled({"name": self.name, **self._parts}))
        return escaped

    def add(self, service: Json) -> str:
        """Add a service, and return its key."""
        name, container = service["Spec"]["Name"], service["Spec"]["TaskTemplate"]["ContainerSpec"]
        key = self._free_key("services", name)
        uses = {
            "volumes": [self._mount(mount) for mount in container.get("Mounts") or ()],
            "secrets": [self._file("Secret", secret) for secret in container.get("Secrets") or ()],
            "configs": [
                self._file("Config", config)
                for config in container.get("Configs") or ()
                if "File" in config
            ],
        }
        whole = compose_service(service) | self._connections(service, key) | filled(uses)
        self._parts["services"][key] = whole
        return key

    def _connections(self, service: Json, key: str) -> Json:
        """Return `networks` or `network_mode`. The service stays reachable by its name in Swarm."""
        name, joined = service["Spec"]["Name"], {}
        for attachment in attachments(service):
            network = self._networks[attachment["Target"]]
            if network["Name"] in _PREDEFINED:
                return {"network_mode": network["Name"]}
            known = (key, f"{self.name}_{key}")
            aliases = dict.fromkeys((*(attachment.get("Aliases") or ()), name))
            own = {"aliases": [alias for alias in aliases if alias not in known]}
            joined[self._network(network)] = filled(
                own | renamed(attachment, DriverOpts="driver_opts")
            )
        return filled({"networks": joined})

    def _network(self, network: Json) -> str:
        options = network.get("Options") or {}
        own = {key: value for key, value in options.items() if not key.endswith("vxlanid_list")}
        fields = renamed(network, Driver="driver", Internal="internal")
        fields |= filled({"driver_opts": own, "labels": own_labels(network.get("Labels"))})
        return self._define("networks", network["Name"], fields)

    def _mount(self, mount: Json) -> Json:
        source = mount.get("Source")
        if mount.get("Type") == "volume" and source:
            options = mount.get("VolumeOptions") or {}
            fields = renamed(options.get("DriverConfig"), Name="driver", Options="driver_opts")
            fields |= filled({"labels": own_labels(options.get("Labels"))})
            source = self._define("volumes", source, fields)
        return compose_mount(mount, source)

    def _file(self, noun: str, use: Json) -> Json:
        key = self._define(f"{noun.lower()}s", use[f"{noun}Name"], {"external": True})
        file = use.get("File") or {}
        owner = {name.lower(): file[name] for name in ("UID", "GID") if file.get(name, "0") != "0"}
        mode = {"mode": f"0{file['Mode']:o}"} if file.get("Mode", 0o444) != 0o444 else {}
        return filled({"source": key, "target": file.get("Name"), **owner, **mode})

    def _define(self, part: str, name: str, fields: Json) -> str:
        """Return the key of the object with this name, which the first use defines."""
        defined = self._parts[part]
        key = next((key for key, definition in defined.items() if definition["name"] == name), None)
        if key is None:
            key = self._free_key(part, name)
            defined[key] = {"name": name, **fields}
        return key

    def _free_key(self, part: str, name: str) -> str:
        key = re.sub(r"[^a-zA-Z0-9._-]+", "-", name.removeprefix(f"{self._stack}_")).strip("-")
        while not key or key in self._parts[part]:
            key += "_"
        return key
