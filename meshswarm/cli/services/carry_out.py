"""Carry out commands that change services: propose them, print the effects, and wait."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import typer
from attrs import evolve

from meshswarm.cli.autoscale.status import after_scaling
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.networks.network_warnings import (
    far_apart,
    in_one_line,
    node_warnings,
    pairs_apart,
    port_warnings,
)
from meshswarm.cli.services.task_warnings import warn_of_running, warn_of_volumes
from meshswarm.cli.services.wait_state import Goal
from meshswarm.cli.terminal.messages import now_ms, say
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.progress import TABLES, change_accepted, wait
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.volumes.volume_changes import refuse_changed_volumes
from meshswarm.client import Client
from meshswarm.model.node import Availability
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.store.commands import (
    Command,
    PutService,
    RollBackService,
    ScaleService,
    UpdateNode,
)
from meshswarm.store.view import View

ANY = Goal()

MAX_WARNINGS = 3
"""The number of printed warnings of each kind about networks."""

_SAME_PORT = "pairs of services use the same port"

Make = Callable[[View], Command | None]
"""Makes a command from the present view, or None if there is nothing to do."""

Amend = Callable[[Client, View, list[Command]], Awaitable[list[Command]]]
"""Completes the commands with answers that the view does not have."""


def carry_out(
    options: Options,
    *commands: Make,
    detach: bool,
    timeout_s: float,
    goal: Goal = ANY,
    amend: Amend | None = None,
) -> None:
    """Propose commands made from the present view, print their effects, and wait.

    `goal` adds conditions to the wait. The services to wait for are those that the commands change.
    """
    try:
        ask(
            options,
            lambda client: _carry_out(client, options, commands, detach, timeout_s, goal, amend),
        )
    except KeyboardInterrupt:
        say("interrupted: the cluster completes the change; `meshswarm service ls` shows how far")
        raise typer.Exit(130) from None


async def _carry_out(
    client: Client,
    options: Options,
    commands: Sequence[Make],
    detach: bool,
    timeout_s: float,
    goal: Goal,
    amend: Amend | None,
) -> None:
    view = await client.read(*TABLES)
    made = [make(view) for make in commands]  # all of them, before the first is proposed
    wanted = [command for command in made if command is not None]
    refuse_changed_volumes(view, _services(view, wanted))
    if amend is not None:
        wanted = await amend(client, view, wanted)
    done = [effect for command in wanted for effect in (await client.propose(command)).effects]
    show(options, effects(done))
    warn_of_volumes(view, _services(view, wanted))
    for spec in _services(view, wanted):
        known = view.service_named(spec.name)
        if spec.autoscale and known and known.spec.replicas != spec.replicas:
            say(after_scaling(spec, now_ms()))
    present = [service.spec for service in view.services.values()]
    of_ports = warn_of_ports(view, _services(view, wanted), present)
    if detach:
        return
    moves = goal.empty or goal.moved
    goal = evolve(
        goal,
        whole=frozenset(name for name, effect in done if effect != "removed" and not moves),
        gone=frozenset(name for name, effect in done if effect == "removed"),
        specs={**goal.specs, **_specs(view, wanted)},
    )
    await wait(client, options, goal, timeout_s)
    with change_accepted():
        after = await client.read(*TABLES)
    services = (after.service_named(name) for name in goal.whole)
    for stack in sorted({row.spec.stack for row in services if row and row.spec.stack}):
        warn_of_names(after, stack, known=[*of_ports, *_known_warnings(view, stack)])
    warn_of_running(after, goal.whole)


def warn_of_ports(
    view: View, specs: Sequence[ServiceSpec], present: Sequence[ServiceSpec] = ()
) -> list[str]:
    """Warn of these services' ports, unless their `present` specs have the same fault.

    Call this before a wait: a rollout can take a port from a service that runs. Return the
    warnings.
    """
    names = {spec.name for spec in specs}
    known = port_warnings(view, (spec for spec in present if spec.name in names))
    found = [one for one in port_warnings(view, specs) if one not in known]
    _warn(found, _SAME_PORT)
    return found


def warn_of_names(view: View, stack: str, known: Sequence[str] = ()) -> None:
    """Warn of what keeps traffic from the stack's services, except for the `known` warnings."""
    specs = [service.spec for service in view.services_of(stack)]
    of_nodes = [one for one in node_warnings(view, specs) if one not in known]
    _warn(of_nodes, "problems of nodes are in `meshswarm node ls`")
    of_ports = [one for one in port_warnings(view, specs) if one not in known]
    _warn(of_ports, _SAME_PORT)
    found = [warning for warning in far_apart(view, stack) if warning not in known]
    pairs = [pair for pair in pairs_apart(view, stack) if pair.text in found]
    if len(pairs) > 1:
        texts = {pair.text for pair in pairs}
        found = [in_one_line(stack, pairs), *(one for one in found if one not in texts)]
    _warn(found, "services lack their external networks")


def _known_warnings(view: View, stack: str) -> list[str]:
    specs = [service.spec for service in view.services_of(stack)]
    return [*node_warnings(view, specs), *port_warnings(view, specs), *far_apart(view, stack)]


def _warn(found: Sequence[str], others: str) -> None:
    for warning in found[:MAX_WARNINGS]:
        say(f"warning: {warning}")
    if len(found) > MAX_WARNINGS:
        say(f"warning: {len(found) - MAX_WARNINGS} more {others}")


def _services(view: View, commands: Sequence[Command]) -> list[ServiceSpec]:
    """Return the new specs of the services that the commands change or scale."""
    found: list[ServiceSpec] = []
    for command in commands:
        match command:
            case PutService(spec=spec):
                found.append(spec)
            case ScaleService(service_id=service_id, replicas=replicas):
                found.append(evolve(view.services[service_id].spec, replicas=replicas))
    return found


def _specs(view: View, commands: Sequence[Command]) -> dict[str, TaskSpec]:
    """Return the new task specs of the changed services, by service name."""
    specs: dict[str, TaskSpec] = {}
    for command in commands:
        match command:
            case PutService(spec=spec):
                specs[spec.name] = spec.task
            case RollBackService(service_id=service_id, revision=int() as number):
                name = view.services[service_id].spec.name
                if number in view.revisions[service_id]:
                    specs[name] = view.revisions[service_id][number].task
    return specs


def set_availability(
    options: Options,
    names: Sequence[str],
    availability: Availability,
    *,
    drain_s: float,
    detach: bool,
    timeout_s: float,
) -> None:
    """Set nodes' availability, and wait until those that are drained are empty."""

    async def work(client: Client) -> None:
        view = await client.read(*TABLES)
        nodes = [view.find_node(name) for name in names]
        commands = [
            UpdateNode(node_id=node.id, availability=availability, drain_s=drain_s)
            for node in nodes
        ]
        # Drain all nodes at once. One after the other, the tasks of the first would move to the
        # next.
        async with asyncio.TaskGroup() as group:
            asked = [
                group.create_task(client.propose(command), name=f"set {command.node_id}")
                for command in commands
            ]
        show(options, effects([one for each in asked for one in each.result().effects]))
        if not detach and availability is Availability.DRAIN:
            empty = frozenset(node.id for node in nodes)
            await wait(client, options, Goal(empty=empty, now_ms=now_ms()), timeout_s)

    try:
        ask(options, work)
    except KeyboardInterrupt:
        say("interrupted: the cluster completes the change; `meshswarm node ls` shows how far")
        raise typer.Exit(130) from None
