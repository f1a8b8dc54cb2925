"""The edit of a service's spec that each option of `service update` makes.

This module is apart from the options, so that help and completion need not load the code of edits.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import typer
from attrs import evolve

from meshswarm.actions.services.verbs import Edit
from meshswarm.cli.services.update import list_edits, spec_edits
from meshswarm.cli.services.update.spec_edits import parsed
from meshswarm.cli.terminal.key_value_options import fields
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.convert import placements, ports
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.file import FileKind
from meshswarm.model.network import Port, Protocol
from meshswarm.model.rollout import FailureAction, UpdateOrder
from meshswarm.model.service import RestartCondition, ServiceSpec, TaskSpec

Read = Callable[[Any], Any]

Added = Sequence[tuple[Port, str]]
"""Ports with the mode that is written for each, or an empty text."""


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


def publish(texts: Sequence[str]) -> Edit:
    """Publish further ports. A port that is already published changes only by a written mode."""
    added = [port for text in texts for port in parsed(_ports, text, "--publish-add")]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        try:
            return evolve(spec, task=evolve(spec.task, ports=_with_ports(spec.task, added)))
        except Unfit as error:
            raise typer.BadParameter(str(error), param_hint="--publish-add") from None

    return edit


def _with_ports(task: TaskSpec, added: Added) -> tuple[Port, ...]:
    """Return the task's ports and the added ones; raises `Unfit`."""
    if task.network_service is not None:
        raise Unfit(
            f"the service shares the network of {task.network_service}: publish ports there"
        )
    if task.network_mode is not None:
        raise Unfit("the service's network mode publishes no ports")
    found = {evolve(port, is_ingress=False): port for port in task.ports}
    bound = ports.bound_to_addresses([*task.ports, *(port for port, _ in added)])
    for written, mode in added:
        port = ports.in_mode(written, mode, task.runtime, bound)
        if mode == ports.INGRESS and not port.is_ingress:
            raise Unfit(f"{ports.why_not_ingress(port)}; write mode=host, or leave it out")
        key = evolve(port, is_ingress=False)
        found[key] = port if mode else found.get(key, port)
    if len(found) > ports.MAX_PORTS:
        raise Unfit(f"a service may have {ports.MAX_PORTS} ports")
    taken: set[tuple[str, int, Protocol]] = set()
    for port in found.values():
        place = (port.host_ip, port.published, port.protocol)
        if (port.published and place in taken) or (port.is_ingress and place[1:] in bound):
            raise Unfit(
                f"{port.published}/{port.protocol.value} is published already; take the other "
                "off with --publish-rm"
            )
        taken.add(place)
    return tuple(found.values())


def unpublish(texts: Sequence[str]) -> Edit:
    """Stop publishing these ports: `80`, `80/udp`, or exactly `8080:80`."""
    removed = [(text, parsed(ports.short, text, "--publish-rm")) for text in texts]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        left = spec.task.ports
        for text, wanted in removed:
            gone = [port for port in left if any(_is_meant(port, text, other) for other in wanted)]
            if not gone:
                said = f"the service does not publish {text}"
                raise typer.BadParameter(said, param_hint="--publish-rm")
            left = tuple(port for port in left if port not in gone)
        return evolve(spec, task=evolve(spec.task, ports=left))

    return edit


def _is_meant(port: Port, text: str, wanted: Port) -> bool:
    return (
        port.target == wanted.target
        and ("/" not in text or port.protocol is wanted.protocol)
        and (":" not in text or port.published == wanted.published)
    )


def _ports(text: str) -> Added:
    if "=" not in text:
        return [(port, "") for port in ports.short(text)]
    given = fields(text, ("target", "published", "protocol", "mode", "host_ip"))
    mode = given.get("mode")
    if mode not in ("", ports.HOST, ports.INGRESS):
        raise Unfit(f"the mode must be host or ingress, not `{mode:.40}`")
    host_ip = ports.address(given.get("host_ip"))
    short = f"{given.get('published')}:{given.needed('target')}/{given.get('protocol')}"
    return [(evolve(port, host_ip=host_ip), mode) for port in ports.short(short)]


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
    "publish_rm": unpublish,
    "publish_add": publish,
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
        partial(spec_edits.policy, "rollback"), "failure_action", spec_edits.action_of_rollback
    ),
    "step": _field(partial(spec_edits.policy, "update"), "step"),
    **_policy("update", ""),
    **_policy("rollback", "rollback-"),
}
"""The edits by option, with the same names as in `flags.OPTIONS`.

They are made in the order of the options.
"""
