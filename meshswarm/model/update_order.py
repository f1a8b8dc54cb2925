"""Tell in which order a service replaces its tasks if its user has named none."""

from functools import lru_cache

from attrs import evolve

from meshswarm.formats.placeholders import partly_filled
from meshswarm.model.databases import program_of
from meshswarm.model.host_data import common_volumes, is_of_host, most_replicas, path_of
from meshswarm.model.network import NetworkMode
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import RestartCondition, ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount, MountKind

_OWN_ADDRESSES = frozenset({"ipv4_address", "ipv6_address", "mac_address"})


def in_effect(spec: ServiceSpec, policy: UpdatePolicy) -> UpdatePolicy:
    """Return one of the service's policies with the order that its rollouts try first."""
    return _starting_first(policy) if policy.prefers_start_first and may_overlap(spec) else policy


@lru_cache(maxsize=256)
def _starting_first(policy: UpdatePolicy) -> UpdatePolicy:
    return evolve(policy, order=UpdateOrder.START_FIRST)


def may_overlap(spec: ServiceSpec) -> bool:
    """Return whether nothing in the spec suggests that two tasks of a slot would be in conflict."""
    task = spec.task
    if spec.mode.is_job or task.restart.condition is RestartCondition.NONE:
        return False
    if task.stop_after_s is not None or task.main_service is not None:
        return False
    shared, own_name = shared_by_replicas(spec), {".Service.Name": spec.name}
    own = (x for x in task.mounts if partly_filled(x.source or "", own_name) not in shared)
    return not (any(map(_holds_data, own)) or _needs_own_place(task))


def shared_by_replicas(spec: ServiceSpec) -> list[str]:
    """Return the volumes that several tasks of the service use at once, so that one more can."""
    volumes = common_volumes(spec) if most_replicas(spec) > 1 else []
    return volumes if volumes and program_of(spec.task) is None else []


def _holds_data(mount: Mount) -> bool:
    if mount.read_only or mount.kind is MountKind.TMPFS:
        return False
    return not (path_of(mount) and is_of_host(path_of(mount)))


def _needs_own_place(task: TaskSpec) -> bool:
    """Return whether the task takes a port, an address or a device that only one task can have."""
    return (
        task.network_mode is NetworkMode.HOST
        or any(task.host_port(port) for port in task.ports)
        or any(_OWN_ADDRESSES & use.endpoint.keys() for use in task.networks)
        or bool(task.options.get("devices") or task.options.get("mac_address"))
    )
