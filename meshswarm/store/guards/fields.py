"""Classify every field of a spec by what it can reach. A test fails for a field that is missing.

A client that is limited to stacks may set only the fields that are listed here.
"""

from collections.abc import Iterator, Mapping

import attrs
from attrs import frozen

from meshswarm.model import autoscale, file, job, network, placement, probe, resources, service
from meshswarm.model.dependency import Dependency
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.standby import StandbyPolicy
from meshswarm.model.volume import Mount
from meshswarm.model.volume_backup import BackupSpec


@frozen
class Reach:
    """The fields of a class, separated by spaces."""

    own: str = ""
    """With any value, these fields concern the service alone."""
    stacks: str = ""
    """These can reach other stacks. `command_access` or `guards.specs` checks their values."""
    host: str = ""
    """These can give power over a host. `model.powers` checks their values for the nodes."""

    @property
    def names(self) -> frozenset[str]:
        """Return all classified fields."""
        return frozenset(f"{self.own} {self.stacks} {self.host}".split())


FIELDS: Mapping[type, Reach] = {
    StackSpec: Reach("services jobs", stacks="name configs secrets"),
    RevisionNote: Reach("message commit without_replicas", stacks="rollback_on_failure"),
    job.JobSpec: Reach("service schedule is_manual keep_complete keep_failed", stacks="name stack"),
    job.Schedule: Reach("cron timezone concurrency missed_fires starting_deadline_s"),
    service.ServiceSpec: Reach(
        """mode replicas max_concurrent active_deadline_s max_unavailable max_unavailable_percent
        update rollback depends_on on_lost_node standby endpoint_mode backup autoscale task""",
        stacks="name stack labels priority",
    ),
    StandbyPolicy: Reach("copies max_loss_s"),
    service.TaskSpec: Reach(
        """image entrypoint command environment working_dir user ports mounts healthcheck
        healthcheck_disabled stop_signal stop_grace_period_s limits reservations restart constraints
        platform placement devices files reload probes networks lost_after_s stop_after_s exposed
        pull_policy image_digest resolved_image unset_variables""",
        # `[agent] runtimes` is the nodes' guard against plain processes.
        stacks="runtime labels network_service pid_service ipc_service options port_variables",
        host="labels network_mode options",
    ),
    Mount: Reach(
        """target read_only external propagation selinux create_host_path no_copy size_bytes mode
        subpath recursive""",
        stacks="kind source labels project_path content",
        host="kind source driver driver_options",
    ),
    network.NetworkUse: Reach(
        stacks="name aliases external internal driver_options labels driver ipv6 ipam endpoint",
        host="name external driver driver_options endpoint",
    ),
    network.Port: Reach(stacks="target published protocol host_ip is_ingress"),
    file.FileUse: Reach("target uid gid mode version form is_template", stacks="kind source"),
    file.Reload: Reach("signal"),
    Dependency: Reach("condition is_required restarts", stacks="service"),
    BackupSpec: Reach("before restore rebuilds keep node to", stacks="volume service"),
    placement.Placement: Reach("strategy spread_over max_skew max_replicas_per_node affinities"),
    placement.Affinity: Reach(stacks="service is_apart is_required"),
    service.Constraint: Reach("key comparison value"),
    resources.Resources: Reach("nano_cpus memory_bytes pids"),
    # A task gets only the devices that its node offers.
    resources.DeviceRequest: Reach("kind count ids driver capabilities options"),
    autoscale.Autoscale: Reach("min max targets schedule scale_down_after_s idle_after_s"),
    autoscale.Target: Reach("value command", stacks="metric url query"),
    autoscale.Period: Reach("cron timezone duration_s min max"),
    UpdatePolicy: Reach(
        """parallelism delay_s order failure_action monitor_s max_failure_ratio min_healthy_s
        healthy_deadline_s progress_deadline_s step prefers_start_first trusts_health"""
    ),
    service.RestartPolicy: Reach(
        "condition delay_s max_delay_s reset_after_s max_attempts window_s"
    ),
    service.HealthCheck: Reach(
        "test interval_s timeout_s retries start_period_s start_interval_s inherited"
    ),
    probe.Probes: Reach("startup readiness liveness"),
    probe.Probe: Reach(
        """check interval_s timeout_s failure_threshold success_threshold initial_delay_s
        start_period_s start_interval_s"""
    ),
    probe.HttpCheck: Reach("port path headers status_low status_high is_https"),
    probe.TcpCheck: Reach("port"),
    probe.CommandCheck: Reach("argv"),
}
"""A field that holds other specs counts as `own`: the rows of their classes classify them."""


def unclassified(value: object) -> Iterator[str]:
    """Yield the fields, at any depth, that are not in `FIELDS` and differ from their defaults."""
    if isinstance(value, tuple):
        for one in value:
            yield from unclassified(one)
    elif attrs.has(kind := type(value)):
        listed = FIELDS.get(kind, Reach()).names
        for field in attrs.fields(kind):
            given, default = getattr(value, field.name), field.default
            if field.name in listed:
                yield from unclassified(given)
            elif given != (default.factory() if hasattr(default, "factory") else default):
                yield field.name
