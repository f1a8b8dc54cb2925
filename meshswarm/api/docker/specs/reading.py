"""Read Docker's `ServiceSpec` as ours. Faults are collected, so that all are reported at once."""

from collections import Counter
from collections.abc import Iterator, Mapping

from attrs import evolve, frozen

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.specs import shape
from meshswarm.api.docker.specs.container_reading import Findings, container_task
from meshswarm.api.docker.specs.shape import SECOND, with_defaults
from meshswarm.api.docker.swarm_networks import (
    MODES,
    SwarmNetwork,
    is_ingress_removed,
    misleads_traefik,
)
from meshswarm.control.scheduling.filters import arch_of
from meshswarm.model import placement_text
from meshswarm.model.network import EndpointMode, NetworkUse, Port, Protocol, going_round
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.placement import Placement
from meshswarm.model.resources import DeviceRequest, Resources
from meshswarm.model.rollout import FailureAction, UpdateOrder, UpdatePolicy
from meshswarm.model.service import (
    Mode,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
    TaskSpec,
    with_labels,
)
from meshswarm.store.view import View

FREE_PORTS = range(30_000, 32_768)
"""The ports from which a service gets one if it names none, as in Swarm."""

LAST_PORT = 65_535
LEAST_MEMORY_BYTES = 4 << 20
LEAST_NANO_CPUS = 1_000_000

_MODES = {
    "Replicated": Mode.REPLICATED,
    "Global": Mode.GLOBAL,
    "ReplicatedJob": Mode.REPLICATED_JOB,
    "GlobalJob": Mode.GLOBAL_JOB,
}


@frozen
class Surroundings:
    """The objects that a posted spec may refer to."""

    view: View
    networks: Mapping[str, SwarmNetwork]
    """By id."""
    present: ServiceSpec | None


def our_spec(kept: Json, around: Surroundings) -> tuple[ServiceSpec, Findings]:
    """Return our spec for one from `shape.as_swarm_keeps`, whose networks are named by id."""
    posted, found = with_defaults(kept), Findings()
    name, labels = posted["Name"], posted["Labels"]
    stack = labels.get(shape.STACK_LABEL)
    is_in_stack = bool(stack) and name.startswith(f"{stack}_")
    if is_in_stack:
        del labels[shape.STACK_LABEL]
    (key, counts), *others = posted["Mode"].items()
    if others:
        found.faults.append("Mode: must specify only one service mode")
    if _MODES[key].is_job and "UpdateConfig" in kept:
        found.faults.append("UpdateConfig: jobs may not have an update config")
    endpoint = posted.get("EndpointSpec", {})
    ports = tuple(_ports(name, endpoint, around, found))
    spec = ServiceSpec(
        name=name,
        stack=stack if is_in_stack else None,
        mode=_MODES[key],
        replicas=counts.get("Replicas", counts.get("TotalCompletions", 1)),
        max_concurrent=counts.get("MaxConcurrent", 0),
        labels=labels,
        update=_update_policy(posted, "UpdateConfig", found),
        rollback=_update_policy(posted, "RollbackConfig", found),
        endpoint_mode=EndpointMode(endpoint.get("Mode", "vip")),
        task=evolve(_task(posted["TaskTemplate"], around, found), ports=ports),
    )
    _check_ingress(spec, around, found)
    filled = with_labels(evolve(spec, labels=kept["Labels"]))
    return evolve(filled, labels=labels), found


def _check_ingress(spec: ServiceSpec, around: Surroundings, found: Findings) -> None:
    if not any(port.is_ingress for port in spec.task.ports):
        return
    if is_ingress_removed(around.view):
        found.faults.append(
            "EndpointSpec: service needs ingress network, but no ingress network is present; "
            "run `docker network create --driver overlay --ingress ingress`"
        )
    elif not spec.task.networks and misleads_traefik(spec, spec.task):
        found.warnings.append(
            "Labels: Traefik's provider `swarm` gets no address for this service; add a network "
            "that Traefik is in, or name the published port in the label"
        )


def _update_policy(spec: Json, key: str, found: Findings) -> UpdatePolicy:
    posted = spec[key]
    ratio = posted["MaxFailureRatio"]
    if not 0 <= ratio <= 1:
        findings = found.faults if key == "UpdateConfig" else found.warnings
        findings.append(f"{key}.MaxFailureRatio must be from 0 to 1")
    if min(posted.get("Delay", 0), posted["Monitor"]) < 0:
        found.warnings.append(f"{key}: a negative time counts as 0")
    return UpdatePolicy(
        parallelism=posted["Parallelism"],
        delay_s=max(posted.get("Delay", 0), 0) / SECOND,
        order=UpdateOrder(posted["Order"]),
        failure_action=FailureAction(posted["FailureAction"]),
        monitor_s=max(posted["Monitor"], 0) / SECOND,
        max_failure_ratio=float(min(max(ratio, 0), 1)),
    )


def _task(posted: Json, around: Surroundings, found: Findings) -> TaskSpec:
    runtime = around.present.task.runtime if around.present else RuntimeKind.DOCKER
    task = container_task(around.view, posted["ContainerSpec"], runtime, found)
    restart, resources = posted["RestartPolicy"], posted["Resources"]
    logging = {
        name: posted["LogDriver"][key]
        for key, name in (("Name", "driver"), ("Options", "options"))
        if key in posted.get("LogDriver", {})
    }
    task = evolve(
        task,
        limits=_resources(resources, "Limits", found),
        reservations=_resources(resources, "Reservations", found),
        devices=tuple(_devices(resources.get("Reservations", {}), found)),
        restart=RestartPolicy(
            condition=RestartCondition(restart["Condition"]),
            delay_s=restart["Delay"] / SECOND,
            max_delay_s=max(restart["Delay"] / SECOND, RestartPolicy().max_delay_s),
            max_attempts=restart["MaxAttempts"],
            window_s=restart.get("Window", 0) / SECOND,
        ),
        options={**task.options, "logging": logging} if logging else task.options,
    )
    task = _placed(task, posted["Placement"], around.view, found)
    return _connected(task, posted.get("Networks", []), around, found)


def _resources(resources: Json, key: str, found: Findings) -> Resources:
    posted = resources.get(key, {})
    cpus, memory = posted.get("NanoCPUs", 0), posted.get("MemoryBytes", 0)
    if 0 < cpus < LEAST_NANO_CPUS:
        found.faults.append(f"Resources.{key}: invalid cpu value {cpus / 1e9:g}: at least 0.001")
    if 0 < memory < LEAST_MEMORY_BYTES:
        found.faults.append(f"Resources.{key}: invalid memory value {memory}: at least 4MiB")
    return Resources(nano_cpus=cpus, memory_bytes=memory, pids=max(posted.get("Pids", 0), 0))


def _devices(reserved: Json, found: Findings) -> Iterator[DeviceRequest]:
    counted, named = Counter[str](), dict[str, list[str]]()
    for resource in reserved.get("GenericResources", ()):
        given = resource.get("NamedResourceSpec") or resource.get("DiscreteResourceSpec") or {}
        if given.keys() != {"Kind", "Value"}:
            found.warnings.append("GenericResources: one without a Kind or a Value has no effect")
        elif isinstance(given["Value"], str):
            named.setdefault(given["Kind"], []).append(given["Value"])
        else:
            counted[given["Kind"]] = min(counted[given["Kind"]] + given["Value"], 1 << 62)
    yield from (DeviceRequest(kind=kind, ids=tuple(ids)) for kind, ids in named.items())
    yield from (DeviceRequest(kind=kind, count=count) for kind, count in counted.items())


def _placed(task: TaskSpec, posted: Json, view: View, found: Findings) -> TaskSpec:
    constraints, spread = [], []
    for text in posted.get("Constraints", ()):
        try:
            constraints.append(placement_text.constraint(text[:1_000]))
        except ValueError as error:
            if unmet := placement_text.unmet_constraint(text[:1_000]):
                constraints.append(unmet)
                found.warnings.append(f"Placement.Constraints: no node will fit: {error}")
            else:
                found.unparsed.append(f"Placement.Constraints: {error}")
    for preference in posted.get("Preferences", ()):
        try:
            key = preference.get("Spread", {}).get("SpreadDescriptor", "")
            spread.append(placement_text.spread_key(key))
        except ValueError as error:  # Swarm accepts and ignores it
            found.warnings.append(f"Placement.Preferences has no effect: {error}")
    most = posted.get("MaxReplicas", 0)
    return evolve(
        task,
        constraints=tuple(constraints),
        platform=_platform(posted.get("Platforms", []), view, found),
        placement=Placement(spread_over=tuple(spread), max_replicas_per_node=most),
    )


def _platform(posted: list[Json], view: View, found: Findings) -> str | None:
    """Return the only platform. Docker's command line lists all that the image is built for."""
    pairs = ((network.get("OS", "linux"), network.get("Architecture", "")) for network in posted)
    known = {f"{os}/{ARCHITECTURES.get(arch, arch)}".strip("/").lower() for os, arch in pairs}
    known.discard("unknown/unknown")  # the attestations of an image
    if len(known) <= 1:
        return next(iter(known), None)
    for node in view.sorted_nodes():
        system = node.description.os
        if not known & {system, f"{system}/{arch_of(node)}"}:
            found.warnings.append(
                f"Placement.Platforms has no effect with several platforms, and {node.name} has "
                "none of them; add a constraint on node.platform.arch"
            )
    return None


def _connected(
    task: TaskSpec, posted: list[Json], around: Surroundings, found: Findings
) -> TaskSpec:
    uses: dict[str, NetworkUse] = {}
    for attachment in posted:
        target = attachment["Target"]
        if target in MODES:
            if len(posted) > 1:
                found.warnings.append(
                    f"Networks: beside {MODES[target].value}, others have no effect"
                )
            return evolve(task, network_mode=MODES[target])
        network = around.networks[target]
        if network.is_ingress:
            found.faults.append(
                f"Networks: a service cannot be explicitly attached to the ingress network "
                f"{network.name}; publish a port"
            )
        if target in uses:
            found.warnings.append(f"Networks: {network.name} is named twice; the last one counts")
        found.warnings += network.warnings
        uses[target] = evolve(
            network.use,
            aliases=tuple(attachment.get("Aliases", ())),
            endpoint={"driver_opts": attachment["DriverOpts"]}
            if "DriverOpts" in attachment
            else {},
        )
    return evolve(task, networks=tuple(uses.values()))


def _ports(name: str, endpoint: Json, around: Surroundings, found: Findings) -> Iterator[Port]:
    posted = endpoint.get("Ports", ())
    others = _published_ports(around.view, name) if posted else {}
    taken = {(network.get("PublishedPort", 0), Protocol(network["Protocol"])) for network in posted}
    seen = set()
    for network in posted:
        protocol, number = Protocol(network["Protocol"]), network.get("PublishedPort", 0)
        if not 0 < network.get("TargetPort", 0) <= LAST_PORT or number > LAST_PORT:
            found.warnings.append(
                f"EndpointSpec: port {number}:{network.get('TargetPort', 0)} has no effect: "
                "it needs "
                f"a TargetPort, and numbers up to {LAST_PORT}"
            )
            continue
        port = Port(target=network["TargetPort"], published=number, protocol=protocol)
        is_ingress = network["PublishMode"] == "ingress"
        if is_ingress and endpoint["Mode"] == "dnsrr":
            found.faults.append(f"EndpointSpec: ingress port {port.inside} does not go with dnsrr")
        if is_ingress and protocol is Protocol.SCTP:
            found.warnings.append(f"EndpointSpec: {port.inside} is published in the mode host")
        elif is_ingress:
            number = number or _free_port(name, port, around.present, {*taken, *others})
            taken.add((number, protocol))
            if not number:
                found.faults.append(f"EndpointSpec: no port is free for {port.inside}")
            port = evolve(port, published=number, is_ingress=number > 0)
        if number and (number, protocol) in seen:
            found.faults.append(f"EndpointSpec: duplicate published port {number}")
        owner, is_everywhere = others.get((number, protocol), ("", False))
        if owner and (is_everywhere or port.is_ingress):
            kind = "an ingress" if is_everywhere else "a host-published"
            found.faults.append(f"port '{number}' is already in use by {owner} as {kind} port")
        seen.add((number, protocol))
        yield port


def _published_ports(view: View, but: str) -> dict[tuple[int, Protocol], tuple[str, bool]]:
    """Return another service for each fixed port, and whether it has the port on every node."""
    found: dict[tuple[int, Protocol], tuple[str, bool]] = {}
    for service in view.services.values():
        for port in service.spec.task.ports if service.spec.name != but else ():
            key = port.published, port.protocol
            if port.is_ingress or (port.published and key not in found):
                found[key] = f"service '{service.spec.name}' ({service.id})", port.is_ingress
    return found


def _free_port(
    name: str, port: Port, present: ServiceSpec | None, taken: set[tuple[int, Protocol]]
) -> int:
    """Return the port that the service got before, or a free one; 0 if none is left.

    The search begins at a place that depends on the name, so services that are created at the same
    time rarely choose the same port.
    """
    had = (
        other for other in (present.task.ports if present else ()) if other.inside == port.inside
    )
    numbers = [other.published for other in had if other.published in FREE_PORTS]
    numbers += going_round(FREE_PORTS, name)
    return next((number for number in numbers if (number, port.protocol) not in taken), 0)
