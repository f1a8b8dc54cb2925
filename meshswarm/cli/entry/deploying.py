"""Connect a stack with the entry when it is deployed, and tell its owner what does not work."""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from attrs import evolve

from meshswarm.cli.terminal.messages import say
from meshswarm.entry.labels import site_of
from meshswarm.entry.routing import Routed, Source, route, sources_of
from meshswarm.entry.rules import is_wildcard
from meshswarm.entry.services import attached, is_own_proxy, labels_of, lacks_network, served_labels
from meshswarm.entry.traffic import unmeasured
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.entry.decide.orders import obstacle_to, wanted_names
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.entry import ENTRY, EntryStatus
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.network.endpoints import Standing, standing_of
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    from meshswarm.client import Client

NOT_ENABLED = "the cluster has no HTTP entry; `meshswarm entry enable` starts it"

VERDICT_S = 30.0
"""How long a deploy waits for the entries to accept or refuse its labels."""

ASKED_TOGETHER = 16


def with_entry(view: View, stack: StackSpec) -> StackSpec:
    """Return the stack with the entry's network for its services with Traefik labels.

    Without an entry, or with a Traefik of its own, a stack stays as it is.
    """
    if ENTRY not in view.service_ids or any(map(is_own_proxy, stack.services)):
        return stack
    services = (attached(one) if labels_of(one) else one for one in stack.services)
    return evolve(stack, services=tuple(services))


def left_outside(view: View) -> list[Service]:
    """Return the services whose labels are for the entry but that lack its network, by age."""
    own = {one.spec.stack for one in view.services.values() if is_own_proxy(one.spec)}
    return [
        one
        for one in sorted(view.sorted_services(), key=lambda one: one.created_at_ms)
        if labels_of(one.spec) and lacks_network(one.spec) and one.spec.stack not in own
    ]


def check_routes(view: View, stack: StackSpec) -> None:
    """Warn of labels without effect. Raises `Invalid` if the entry would refuse routes."""
    _warn_of_autoscaling(view, stack)
    specs = _for_entry(stack)
    if not specs:
        return
    entry = view.http_entries.get(ENTRY)
    if entry is None or ENTRY not in view.service_ids:
        has_proxy = any(is_own_proxy(one.spec) for one in view.services.values())
        if not has_proxy or any(map(served_labels, specs)):
            say(f"warning: {specs[0].name} has HTTP routes, but {NOT_ENABLED}")
        return
    faults: list[str] = []
    for part in _parts_after(view, stack.name, specs):
        refused, notes = list(part.problems), list(site_of(part.source.labelled).notes)
        for name in sorted(wanted_names([part], entry.settings)):
            if why := obstacle_to(name, entry.settings):
                is_fault = entry.settings.authority and is_wildcard(name)
                (refused if is_fault else notes).append(why)
        faults += (f"{part.source.name}: {why}" for why in refused)
        for note in dict.fromkeys(notes):
            say(f"warning: {part.source.name}: {note}")
    if faults:
        message = f"the entry refuses routes of stack {stack.name}; nothing was changed"
        raise Invalid(message, details=faults, hint="meshswarm help entry")


def _warn_of_autoscaling(view: View, stack: StackSpec) -> None:
    for spec in stack.services:
        for why in unmeasured(spec, has_entry=ENTRY in view.service_ids):
            say(f"warning: {spec.name}: {why}")


def _for_entry(stack: StackSpec) -> list[ServiceSpec]:
    if any(map(is_own_proxy, stack.services)):
        return [one for one in stack.services if one.task.networks and served_labels(one)]
    return [one for one in stack.services if labels_of(one)]


def _parts_after(view: View, stack: str, specs: list[ServiceSpec]) -> list[Routed]:
    """Return the stack's routes. Here they lose every conflict with routes that are in force."""
    others = sources_of(one for one in view.services.values() if one.spec.stack != stack)
    own = [
        Source(id=ServiceId(one.name), name=one.name, stack=stack, labelled=labelled)
        for one in specs
        if (labelled := served_labels(one))
    ]
    return route([*others, *own])[len(others) :]


async def confirm_routes(client: "Client", view: View, stack: StackSpec) -> None:
    """Wait until the stack's routes are in force, and print them.

    :raises Invalid: with Traefik's words, if it has refused some.
    """
    specs = _for_entry(stack)
    if not specs or ENTRY not in view.service_ids:
        return
    if problems := await problems_after(client, {one.name for one in specs}):
        message = f"stack {stack.name} runs, but not all of its routes work"
        raise Invalid(message, details=problems, hint="correct the file, and deploy it again")
    routers = [one for part in _parts_after(view, stack.name, specs) for one in part.routers]
    if hosts := sorted({host for router in routers for host in router.rule.hosts}):
        say(f"the entry routes {', '.join(hosts)}; details: `meshswarm entry ls`")


async def problems_after(client: "Client", names: Collection[str]) -> list[str]:
    """Wait until the entries have seen the labels of these services, and return their problems."""
    deadline = asyncio.get_running_loop().time() + VERDICT_S
    while True:
        view = await client.read(Table.SERVICES, Table.TASKS, Table.NODES)
        sources = [one for one in sources_of(view.services.values()) if one.name in names]
        wanted = {one.id: one.labelled.digest for one in sources}
        statuses = await statuses_of(client, view)
        current = {key: one for key, one in statuses.items() if wanted.items() <= one.seen.items()}
        if current == statuses or asyncio.get_running_loop().time() > deadline:
            break
        await asyncio.sleep(0.2)
    if not statuses:
        say(f"warning: no task of the entry is ready: meshswarm why {ENTRY}")
    for node_id in sorted(statuses.keys() - current.keys()):
        why = statuses[node_id].obstacle or "they have not arrived"
        say(f"warning: the entry on {view.nodes[node_id].name} lacks the new routes: {why}")
    return [f"{one.name}: {why}" for one in sources for why in reported(view, current, one.id)]


def reported(view: View, statuses: Mapping[NodeId, EntryStatus], key: ServiceId) -> Iterator[str]:
    """Yield each problem of a service once, with the nodes if not all have it."""
    nodes: dict[str, list[str]] = {}
    for node_id, status in statuses.items():
        for why in status.problems.get(key, ()):
            nodes.setdefault(why, []).append(view.nodes[node_id].name)
    for why, names in nodes.items():
        yield why if len(names) == len(statuses) else f"on {', '.join(sorted(names))}: {why}"


async def statuses_of(client: "Client", view: View) -> dict[NodeId, EntryStatus]:
    """Ask the nodes on which the entry runs or starts."""
    service = view.service_named(ENTRY)
    nodes = {
        node.id
        for task in (view.tasks_of(service.id) if service else ())
        if task.node_id and (node := view.nodes.get(task.node_id))
        if standing_of(task, node) in (Standing.SERVING, Standing.STARTING)
    }
    places = asyncio.Semaphore(ASKED_TOGETHER)

    async def ask(node_id: NodeId) -> EntryStatus:
        try:
            async with places:
                return await client.entry_status(node_id)
        except MeshswarmError as error:
            return EntryStatus(obstacle=f"its agent cannot be asked: {error.message}")

    async with asyncio.TaskGroup() as group:
        asked = {one: group.create_task(ask(one), name="entry status") for one in sorted(nodes)}
    return {node_id: task.result() for node_id, task in asked.items()}
