"""Find what an engine cannot do for a task before its container is created. Pure functions."""

from collections.abc import Collection, Iterator

from attrs import evolve
from docker.utils import version_lt

from meshswarm.agent.runtimes.docker.containers.spec import MAC_ADDRESS_SINCE
from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.network import Protocol, mac_of
from meshswarm.model.powers import forbidden_in
from meshswarm.model.probe import HttpCheck, Probes, TcpCheck
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.model.volume import MountKind
from meshswarm.network.attachment import SPANS

SUBPATH_SINCE = ("1.45", "26")
"""The first version of the engine's API, and of the engine, that mounts a folder of a volume."""

READONLY_SINCE = ("1.44", "25")
"""The same for read-only mounts with read-only mounts below them."""

IMAGE_MOUNT_SINCE = ("1.48", "28")
"""The same for the files of an image as a mount."""


def check(spec: TaskSpec, traits: Traits) -> None:
    """Raise `RuntimeFailure` for what this engine would ignore, and for useless probes."""
    for mount in spec.mounts:
        if mount.kind is MountKind.IMAGE:
            _require(traits, IMAGE_MOUNT_SINCE, f"`type: image` of {mount.target}")
        if mount.subpath and not mount.project_path:  # for that, older engines get a bind mount
            _require(traits, SUBPATH_SINCE, f"`subpath: {mount.subpath}` of {mount.target}")
        if mount.recursive == "readonly":
            _require(traits, READONLY_SINCE, f"`recursive: readonly` of {mount.target}")
    _check_probes(spec, traits)


def without_effect(spec: TaskSpec, traits: Traits) -> tuple[str, ...]:
    """Return a warning for each setting of the task that the engine accepts and then ignores."""
    return (*_ignored_limits(spec, traits), *_ignored_mac_addresses(spec, traits))


def _ignored_mac_addresses(spec: TaskSpec, traits: Traits) -> Iterator[str]:
    for use in spec.networks[1:]:
        usual = mac_of(use.endpoint["ipv4_address"]) if SPANS in use.endpoint else None
        is_chosen = use.endpoint.get("mac_address", usual) != usual
        if is_chosen and version_lt(traits.api_version, MAC_ADDRESS_SINCE):
            yield (
                f"its `mac_address` in {use.name} has no effect: before version 25, the engine "
                "sets one only in the first network of a service"
            )


def _ignored_limits(spec: TaskSpec, traits: Traits) -> tuple[str, ...]:
    limits = spec.limits
    if traits.has_cgroups or not (limits.memory_bytes or limits.nano_cpus or limits.pids):
        return ()
    return (
        "its limits have no effect, since the engine of this node has no cgroups; "
        "rootless Docker needs cgroup v2 and systemd for them",
    )


def _require(traits: Traits, since: tuple[str, str], what: str) -> None:
    api_version, engine = since
    if version_lt(traits.api_version, api_version):
        message = f"{what} needs version {engine} of the engine; that of this node is older"
        raise RuntimeFailure(Reason.CREATE_FAILED, message)


def _check_probes(spec: TaskSpec, traits: Traits) -> None:
    """Raise `RuntimeFailure` for a probe that could never reach the container.

    With a rootless engine the host cannot reach containers at their own addresses (moby, issue
    43625). A healthy task would then be replaced again and again.
    """
    if not traits.is_rootless:
        return
    published = {port.target for port in spec.ports if port.protocol is Protocol.TCP}
    for name, port in _ports(spec.probes):
        if port not in published:
            raise RuntimeFailure(
                Reason.CREATE_FAILED,
                f"the {name} probe cannot reach port {port}: the engine of this node is rootless; "
                "publish the port under `ports`, or write the probe as a `command`",
            )


def check_powers(spec: TaskSpec, forbidden: Collection[str]) -> None:
    """Raise `RuntimeFailure` if the task asks for a power over the host that the node's settings
    forbid.

    The scheduler avoids such nodes, but the setting may have changed since it placed the task.
    """
    # The node itself has chosen the bridges of the networks across hosts.
    asked = tuple(use for use in spec.networks if SPANS not in use.endpoint)
    if found := forbidden_in(evolve(spec, networks=asked), forbidden):
        what = f"this node forbids {', '.join(found)} (`[agent] forbid` in its settings)"
        raise RuntimeFailure(Reason.CREATE_FAILED, what)


def _ports(probes: Probes) -> list[tuple[str, int]]:
    found = (
        ("startup", probes.startup),
        ("readiness", probes.readiness),
        ("liveness", probes.liveness),
    )
    return [
        (name, probe.check.port)
        for name, probe in found
        if probe is not None and isinstance(probe.check, HttpCheck | TcpCheck)
    ]
