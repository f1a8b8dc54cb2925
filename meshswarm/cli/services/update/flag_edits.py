"""The edit of a service's spec that each option of `service update` makes.

This module is apart from the options, so that help and completion need not load the code of edits.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from meshswarm.cli.services.update import list_edits, port_edits, spec_edits
from meshswarm.cli.services.update.spec_edits import Edit
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.convert import placements
from meshswarm.model.file import FileKind
from meshswarm.model.rollout import FailureAction, UpdateOrder
from meshswarm.model.service import RestartCondition

Read = Callable[[Any], Any]


def _as_is(value: Any) -> Any:
    return value


def _time(option: str) -> Read:
    return lambda text: spec_edits.parsed(parse_text.duration, text, option)


def _word(kind: Any, option: str) -> Read:
    return lambda text: spec_edits.one_of(kind, text, option)


def _words(option: str) -> Read:
    return lambda line: spec_edits.words(line, option)


def _field(make: Callable[..., Edit], name: str, read: Read = _as_is) -> Callable[[Any], Edit]:
    """Return a function that sets the field `name` with `make`, from an option's value."""
    return lambda value: make(**{name: read(value)})


def _policy(which: str, prefix: str) -> Mapping[str, Callable[[Any], Edit]]:
    """Return the edits that rollouts and rollbacks have in common."""
    rows: Mapping[str, tuple[str, Read]] = {
        "parallelism": ("parallelism", _as_is),
        "delay": ("delay_s", _time(f"--{prefix}delay")),
        "order": ("order", _word(UpdateOrder, f"--{prefix}order")),
        "monitor": ("monitor_s", _time(f"--{prefix}monitor")),
        "max_failure_ratio": ("max_failure_ratio", _as_is),
    }
    make = partial(spec_edits.policy, which)
    return {prefix.replace("-", "_") + name: _field(make, *row) for name, row in rows.items()}


def _without(make: Callable[[Sequence[str], Sequence[str]], Edit]) -> Callable[[Any], Edit]:
    return lambda removed: make((), removed)


def _with(make: Callable[[Sequence[str], Sequence[str]], Edit]) -> Callable[[Any], Edit]:
    return lambda added: make(added, ())


def _platform(text: str) -> str | None:
    return spec_edits.parsed(placements.platform, text, "--platform") if text else None


EDITS: Mapping[str, Callable[[Any], Edit]] = {
    "image": spec_edits.image,
    "command": _field(spec_edits.task, "command", _words("--command")),
    "entrypoint": _field(spec_edits.task, "entrypoint", _words("--entrypoint")),
    "user": _field(spec_edits.task, "user"),
    "workdir": _field(spec_edits.task, "working_dir"),
    "replicas": spec_edits.replicas,
    "env_rm": _without(spec_edits.environment),
    "env_add": _with(spec_edits.environment),
    "label_rm": _without(spec_edits.labels),
    "label_add": _with(spec_edits.labels),
    "container_label_rm": _without(spec_edits.container_labels),
    "container_label_add": _with(spec_edits.container_labels),
    "constraint_rm": _without(spec_edits.constraints),
    "constraint_add": _with(spec_edits.constraints),
    "publish_rm": port_edits.unpublish,
    "publish_add": port_edits.publish,
    "endpoint_mode": spec_edits.endpoint_mode,
    "mount_rm": list_edits.unmount,
    "mount_add": list_edits.mount,
    "config_rm": partial(list_edits.disuse, FileKind.CONFIG),
    "config_add": partial(list_edits.use, FileKind.CONFIG),
    "secret_rm": partial(list_edits.disuse, FileKind.SECRET),
    "secret_add": partial(list_edits.use, FileKind.SECRET),
    "network_rm": list_edits.leave,
    "network_add": list_edits.join,
    "generic_resource_rm": list_edits.release,
    "generic_resource_add": list_edits.reserve,
    "placement_pref_rm": list_edits.no_longer_prefer,
    "placement_pref_add": list_edits.prefer,
    "max_skew": list_edits.max_skew,
    "replicas_max_per_node": _field(spec_edits.placement, "max_replicas_per_node"),
    "platform": _field(spec_edits.task, "platform", _platform),
    "no_healthcheck": spec_edits.no_healthcheck,
    "health_cmd": spec_edits.health_command,
    "health_interval": _field(spec_edits.healthcheck, "interval_s", _time("--health-interval")),
    "health_timeout": _field(spec_edits.healthcheck, "timeout_s", _time("--health-timeout")),
    "health_retries": _field(spec_edits.healthcheck, "retries"),
    "health_start_period": _field(
        spec_edits.healthcheck, "start_period_s", _time("--health-start-period")
    ),
    "health_start_interval": _field(
        spec_edits.healthcheck, "start_interval_s", _time("--health-start-interval")
    ),
    "limit_cpu": _field(partial(spec_edits.resources, "limits"), "nano_cpus", spec_edits.cpus),
    "limit_memory": _field(
        partial(spec_edits.resources, "limits"), "memory_bytes", spec_edits.size
    ),
    "limit_pids": _field(partial(spec_edits.resources, "limits"), "pids"),
    "reserve_cpu": _field(
        partial(spec_edits.resources, "reservations"), "nano_cpus", spec_edits.cpus
    ),
    "reserve_memory": _field(
        partial(spec_edits.resources, "reservations"), "memory_bytes", spec_edits.size
    ),
    "restart_condition": _field(
        spec_edits.restart, "condition", _word(RestartCondition, "--restart-condition")
    ),
    "restart_delay": _field(spec_edits.restart, "delay_s", _time("--restart-delay")),
    "restart_max_attempts": _field(spec_edits.restart, "max_attempts"),
    "restart_window": _field(spec_edits.restart, "window_s", _time("--restart-window")),
    "stop_grace_period": _field(
        spec_edits.task, "stop_grace_period_s", _time("--stop-grace-period")
    ),
    "stop_signal": _field(
        spec_edits.task,
        "stop_signal",
        lambda text: spec_edits.parsed(parse_text.signal, text, "--stop-signal"),
    ),
    "priority": spec_edits.priority,
    "max_unavailable": spec_edits.most_missing,
    "max_concurrent": spec_edits.max_concurrent,
    "failure_action": _field(
        partial(spec_edits.policy, "update"),
        "failure_action",
        _word(FailureAction, "--failure-action"),
    ),
    "rollback_failure_action": _field(
        partial(spec_edits.policy, "rollback"), "failure_action", spec_edits.action_of_way_back
    ),
    "step": _field(partial(spec_edits.policy, "update"), "step"),
    **_policy("update", ""),
    **_policy("rollback", "rollback-"),
}
"""The edits by option, with the same names as in `flags.OPTIONS`.

They are made in the order of the options.
"""
