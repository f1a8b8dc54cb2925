"""Warn of what a change means for volumes, ports, names, settings and capacity.

Only `warn_of_crowding` reads from the cluster. All else is pure.
"""

from collections.abc import Collection, Sequence

from attrs import evolve

from meshswarm.actions.checks.colocation import warn_of_apart
from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.checks.network_warnings import (
    far_apart,
    in_one_line,
    node_warnings,
    pairs_apart,
    port_warnings,
    resolver_warnings,
)
from meshswarm.actions.events import Tell, note, warn, warning
from meshswarm.client import Client
from meshswarm.control.standby.candidates import takers_of
from meshswarm.control.standby.prospects import lack_after_loss, lack_everywhere
from meshswarm.ids import Index
from meshswarm.model.network import Port
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.explain.replicas import warnings_of
from meshswarm.reports.wording import node_name
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.ports import private_ports
from meshswarm.store.lookups.volume_groups import sorted_groups, takes_capacity
from meshswarm.store.view import View
lazy from meshswarm.forecast.forecast import Question, forecast_with_view

MAX_WARNINGS = 3
"""The most warnings about networks that are reported for each kind."""

_SAME_PORT = "pairs of services use the same port"


def warn_of_running(view: View, names: Collection[str], tell: Tell) -> None:
    """Warn of each setting of these services that their nodes could not apply."""
    for service in filter(None, map(view.service_named, sorted(names))):
        warn(tell, warnings_of(view, service))


def warn_of_ports(
    view: View, specs: Sequence[ServiceSpec], present: Sequence[ServiceSpec] = (), *, tell: Tell
) -> list[str]:
    """Warn of these services' ports, unless their `present` specs have the same fault.

    Call this before a wait: a rollout can take a port from a service that runs. Return the
    warnings.
    """
    names = {spec.name for spec in specs if spec.task.ports}
    if not names:
        return []
    known = port_warnings(view, (spec for spec in present if spec.name in names))
    found = [warning for warning in port_warnings(view, specs) if warning not in known]
    _warn_of_first(found, _SAME_PORT, tell)
    closed = {(spec.name, port) for spec in present for port in private_ports(spec.task)}
    for spec in specs:
        if new := [port for port in private_ports(spec.task) if (spec.name, port) not in closed]:
            tell(note(_about_private(spec, new[0])))
    return found


def _about_private(spec: ServiceSpec, port: Port) -> str:
    return (
        f"{spec.name} is a database, so its port {port.published} admits only private networks; "
        f"to open it to the internet, publish 0.0.0.0:{port.published}:{port.inside}"
    )


def warn_of_names(view: View, stack: str, known: Sequence[str] = (), *, tell: Tell) -> None:
    """Warn of what keeps traffic from the stack's services, except for the `known` warnings."""
    specs = [service.spec for service in view.services_of(stack)]
    of_nodes = [warning for warning in node_warnings(view, specs) if warning not in known]
    _warn_of_first(of_nodes, "problems of nodes are in `meshswarm node ls`", tell)
    of_ports = [warning for warning in port_warnings(view, specs) if warning not in known]
    _warn_of_first(of_ports, _SAME_PORT, tell)
    found = [warning for warning in far_apart(view, stack) if warning not in known]
    pairs = [pair for pair in pairs_apart(view, stack) if pair.text in found]
    if len(pairs) > 1:
        texts = {pair.text for pair in pairs}
        found = [in_one_line(stack, pairs), *(path for path in found if path not in texts)]
    _warn_of_first(found, "services lack their external networks", tell)
    _warn_of_first(resolver_warnings(view, specs), "services set `ndots`", tell)
    warn_of_apart(view, stack, tell)


def warn_of_displaced(before: View, foreseen: View, *, tell: Tell) -> None:
    """Warn of the tasks that would be preempted, also those of other stacks, the worst first."""
    ended = (foreseen.tasks.get(task.id) for task in before.tasks.values() if task.is_live)
    displaced = [task for task in ended if task and task.ending is Reason.PREEMPTED]
    healthy = (task for task in foreseen.tasks.values() if task.is_healthy and task.is_live)
    places = {_slot_name(foreseen, task): node_name(foreseen, task.node_id) for task in healthy}
    found = []
    for name in sorted(
        {_slot_name(foreseen, x) for x in displaced}, key=lambda x: (x in places, x)
    ):
        fate = f"start on {places[name]}" if name in places else "then stay down"
        found.append(f"{name} would be preempted by a higher priority, and {fate}")
    _warn_of_first(found, "tasks would be preempted", tell)


def warn_of_full_standbys(before: View, foreseen: View, *, tell: Tell) -> None:
    """Warn of the groups that would no longer fit on any standby, also those of other stacks."""
    found = [
        f"no standby could take over {row.title} after this deploy, since {lack}; "
        "see `meshswarm help standby`"
        for row in sorted_groups(foreseen)
        if not row.is_unconverted
        and (lack := _lack_on_standbys(foreseen, row))
        and not ((old := before.volume_sets.get(row.id)) and _lack_on_standbys(before, old))
    ]
    _warn_of_first(found, "volume groups would fit on no standby", tell)


def _lack_on_standbys(view: View, row: VolumeGroup) -> str:
    """Return what the group's standbys lack for a takeover. A synchronous copy alone counts."""
    nodes = row.synchronous or [taker.node_id for taker in takers_of(view, row)]
    return lack_everywhere(
        lack_after_loss(view, row, node_id) for node_id in nodes if node_id in view.nodes
    )


def _slot_name(view: View, task: Task) -> str:
    return f"{task.service_name}.{task.slot or node_name(view, task.node_id)}"


def traffic_warnings(view: View, stack: str) -> list[str]:
    """Return all warnings that `warn_of_names` chooses from."""
    specs = [service.spec for service in view.services_of(stack)]
    return [*node_warnings(view, specs), *port_warnings(view, specs), *far_apart(view, stack)]


def _warn_of_first(found: Sequence[str], others: str, tell: Tell) -> None:
    warn(tell, found[:MAX_WARNINGS])
    if len(found) > MAX_WARNINGS:
        tell(warning(f"{len(found) - MAX_WARNINGS} more {others}"))


MOST_REPLICAS = 1_000
"""In a larger cluster the forecast takes seconds, so only `plan` makes it."""


async def warn_of_crowding(client: Client, before: View, stack: StackSpec, tell: Tell) -> None:
    """Warn of the tasks that the stack will preempt, and of the standbys that it will fill."""
    if not _may_crowd(before, stack):
        return
    view, put = await client.read(), PutStack(spec=stack)
    trial = apply_command(evolve(view, index=Index(view.index + 1)), put)
    if trial.outcome.error is None:  # otherwise the deploy reports the refusal
        _, foreseen = forecast_with_view(view, Question(commands=(put,)), now_ms())
        warn_of_displaced(view, foreseen, tell=tell)
        warn_of_full_standbys(view, foreseen, tell=tell)


def _may_crowd(view: View, stack: StackSpec) -> bool:
    """Return whether tasks with needs will start in a small cluster with standbys or priorities."""
    started = effect_of(view, stack.services, stack.name).started
    specs = {
        x.name: x for x in (*(service.spec for service in view.services.values()), *stack.services)
    }
    has_ranks = len({spec.priority for spec in specs.values()}) > 1
    is_small = sum(spec.replicas for spec in specs.values()) <= MOST_REPLICAS
    has_needs = any(takes_capacity(spec.task) for spec in started)
    return has_needs and is_small and (has_ranks or bool(view.volume_sets))
