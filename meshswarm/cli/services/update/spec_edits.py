"""Change parts of a service's spec, for the options of `service update`. Pure."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any

import typer
from attrs import evolve

from meshswarm.actions.services.verbs import Edit
from meshswarm.cli.terminal.key_value_options import split_pair
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.convert import ports
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.network import EndpointMode
from meshswarm.model.rollout import FailureAction, UpdateOrder
from meshswarm.model.service import HealthCheck, Mode, RuntimeKind, ServiceSpec

LEAST_BYTES = 6 << 20
"""The least memory that an engine gives a container. A smaller number probably lacks its unit."""


def joined(edits: Sequence[Edit]) -> Edit:
    """Return one edit that makes all these, and checks their result."""
    return lambda spec: _edited(spec, edits)


def _edited(spec: ServiceSpec, edits: Sequence[Edit]) -> ServiceSpec:
    for edit in edits:
        spec = edit(spec)
    if spec.task.port_variables and (fault := next(ports.variable_faults(spec.task), "")):
        raise typer.BadParameter(f"the port variable {fault}; or deploy the file without it")
    return spec


# --- edits --------------------------------------------------------------------------------------


def task(**fields: Any) -> Edit:
    """Change fields of the task."""
    return lambda spec: evolve(spec, task=evolve(spec.task, **fields))


def image(name: str) -> Edit:
    """Change the image."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if spec.task.runtime is not RuntimeKind.DOCKER:
            raise typer.BadParameter("a plain process has no image", param_hint="--image")
        return evolve(spec, task=evolve(spec.task, image=name))

    return edit


def endpoint_mode(word: str) -> Edit:
    """Change what the service's name leads to."""
    mode = one_of(EndpointMode, word, "--endpoint-mode")
    return lambda spec: evolve(spec, endpoint_mode=mode)


def resources(which: str, **fields: int) -> Edit:
    """Change the `limits` or `reservations`."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        amounts = evolve(getattr(spec.task, which), **fields)
        return evolve(spec, task=evolve(spec.task, **{which: amounts}))

    return edit


def restart(**fields: Any) -> Edit:
    """Change when an ended task is replaced.

    The maximum delay is raised to the delay if necessary.
    """

    def edit(spec: ServiceSpec) -> ServiceSpec:
        changed = evolve(spec.task.restart, **fields)
        changed = evolve(changed, max_delay_s=max(changed.delay_s, changed.max_delay_s))
        return evolve(spec, task=evolve(spec.task, restart=changed))

    return edit


def healthcheck(**fields: Any) -> Edit:
    """Change settings of the service's own health check."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if spec.task.healthcheck is None:
            raise typer.BadParameter(
                "the service has no health check of its own: give its command too",
                param_hint="--health-cmd",
            )
        # As in Docker and Compose, a 0 stands for the default.
        defaults = HealthCheck(test=spec.task.healthcheck.test)
        given = {name: value or getattr(defaults, name) for name, value in fields.items()}
        check = evolve(spec.task.healthcheck, **given)
        return evolve(spec, task=evolve(spec.task, healthcheck=check))

    return edit


def health_command(line: str) -> Edit:
    """Change the command of the health check. An empty one means the check of the image."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        test = ("CMD-SHELL", line)
        present = spec.task.healthcheck or HealthCheck(test=test)
        check = evolve(present, test=test) if line else None
        changed = evolve(spec.task, healthcheck=check, healthcheck_disabled=False)
        return evolve(spec, task=changed)

    return edit


def no_healthcheck(is_so: bool) -> Edit:
    """Disable health checks, even if the image has one."""
    return lambda spec: (
        evolve(spec, task=evolve(spec.task, healthcheck=None, healthcheck_disabled=True))
        if is_so
        else spec
    )


def placement(**fields: Any) -> Edit:
    """Change the preferences for where tasks run."""
    return lambda spec: evolve(
        spec, task=evolve(spec.task, placement=evolve(spec.task.placement, **fields))
    )


def most_missing(text: str) -> Edit:
    """Change how many tasks, or which share of them, may be missing. Empty means no limit."""
    both = parsed(parse_text.most_missing, text, "--max-unavailable") if text else (None, None)
    return lambda spec: evolve(spec, max_unavailable=both[0], max_unavailable_percent=both[1])


def max_concurrent(number: int) -> Edit:
    """Change how many tasks of a job run at the same time."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if spec.mode is not Mode.REPLICATED_JOB:
            raise typer.BadParameter("only for replicated jobs", param_hint="--max-concurrent")
        return evolve(spec, max_concurrent=number)

    return edit


def priority(number: int) -> Edit:
    """Change the priority."""
    return lambda spec: evolve(spec, priority=number)


def replicas(number: int) -> Edit:
    """Change the number of replicas."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if spec.mode.is_global:
            raise typer.BadParameter("a global service has no replicas", param_hint="--replicas")
        return evolve(spec, replicas=number)

    return edit


def environment(added: Sequence[str], removed: Sequence[str]) -> Edit:
    """Set and remove environment variables."""
    pairs = _pairs(added, "--env-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        changed = _changed(spec.task.environment, pairs, removed, "--env-rm")
        return evolve(spec, task=evolve(spec.task, environment=changed))

    return edit


def labels(added: Sequence[str], removed: Sequence[str]) -> Edit:
    """Set and remove labels of the service."""
    pairs = _pairs(added, "--label-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        return evolve(spec, labels=_changed(spec.labels, pairs, removed, "--label-rm"))

    return edit


def labelled(
    present: Mapping[str, str], added: Sequence[str], removed: Sequence[str]
) -> dict[str, str]:
    """Return a node's labels after setting and removing some."""
    return _changed(present, _pairs(added, "--label-add"), removed, "--label-rm")


def container_labels(added: Sequence[str], removed: Sequence[str]) -> Edit:
    """Set and remove labels of the containers."""
    pairs = _pairs(added, "--container-label-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        changed = _changed(spec.task.labels, pairs, removed, "--container-label-rm")
        return evolve(spec, task=evolve(spec.task, labels=changed))

    return edit


def constraints(added: Sequence[str], removed: Sequence[str]) -> Edit:
    """Add and remove constraints. Duplicates are ignored."""
    new = [parsed(parse_text.constraint, text, "--constraint-add") for text in added]
    old = [parsed(parse_text.constraint, text, "--constraint-rm") for text in removed]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = spec.task.constraints
        for constraint in old:
            if constraint not in present:
                raise typer.BadParameter(
                    f"the service has no constraint {constraint}", param_hint="--constraint-rm"
                )
        kept = [constraint for constraint in present if constraint not in old]
        changed = (*kept, *(constraint for constraint in new if constraint not in kept))
        return evolve(spec, task=evolve(spec.task, constraints=changed))

    return edit


def policy(which: str, **fields: Any) -> Edit:
    """Change the settings of rollouts (`update`) or rollbacks (`rollback`)."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        changed = evolve(getattr(spec, which), **fields)
        if "order" in fields:
            changed = evolve(changed, prefers_start_first=False)
        if "monitor_s" in fields:
            changed = evolve(changed, trusts_health=False)
        if changed.order is UpdateOrder.START_FIRST and spec.task.stop_after_s is not None:
            raise typer.BadParameter(
                "with `stop_after` at most one task of a slot may run, and start-first runs two",
                param_hint="--order" if which == "update" else "--rollback-order",
            )
        return evolve(spec, **{which: changed})

    return edit


# --- parsing ------------------------------------------------------------------------------------


def words(line: str, option: str) -> tuple[str, ...]:
    """Split a command line into words."""
    try:
        return tuple(shlex.split(line))
    except ValueError as error:
        raise typer.BadParameter(f"{line!r}: {error}", param_hint=option) from error


def cpus(text: str) -> int:
    """Return the billionths of a processor for a text such as `0.5`."""
    return parsed(parse_text.cpus, text, "--limit-cpu, --reserve-cpu")


def size(text: str) -> int:
    """Return the number of bytes for a text such as `256M`."""
    option = "--limit-memory, --reserve-memory"
    found = parsed(parse_text.size, text, option)
    if text.isdecimal() and 0 < found < LEAST_BYTES:
        raise typer.BadParameter(
            f"{text} is {text} bytes; did you mean {text}m?", param_hint=option
        )
    return found


def one_of[E: Enum](kind: type[E], word: str, option: str) -> E:
    """Return the member that the word names."""
    try:
        return kind(word)
    except ValueError:
        listed = ", ".join(str(member.value) for member in kind)
        raise typer.BadParameter(f"{word!r} is not one of {listed}", param_hint=option) from None


def action_of_rollback(word: str) -> FailureAction:
    """Return the action after too many failures of a rollback: pause or continue."""
    action = one_of(FailureAction, word, "--rollback-failure-action")
    if action is FailureAction.ROLLBACK:
        raise typer.BadParameter(
            "must be pause or continue, for a rollback cannot be rolled back",
            param_hint="--rollback-failure-action",
        )
    return action


def parsed[T](parse: Callable[[str], T], text: str, option: str) -> T:
    """Parse the text as in a Compose file, and turn errors into usage errors."""
    try:
        return parse(text)
    except Unfit as error:
        raise typer.BadParameter(str(error), param_hint=option) from error


def _pairs(texts: Sequence[str], option: str) -> dict[str, str]:
    return dict(split_pair(text, "NAME=VALUE", option) for text in texts)


def _changed(
    present: Mapping[str, str], added: Mapping[str, str], removed: Sequence[str], option: str
) -> dict[str, str]:
    for name in removed:
        if name not in present:
            raise typer.BadParameter(f"there is no {name!r}", param_hint=option)
    return {key: value for key, value in present.items() if key not in removed} | dict(added)
