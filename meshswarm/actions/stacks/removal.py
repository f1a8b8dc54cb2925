"""Remove a stack or some of its services, and on request their volumes."""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress

from meshswarm.actions.events import Accepted, Event, Tell, info, warning
from meshswarm.actions.services import verbs
from meshswarm.actions.volumes.sights import sights_of
from meshswarm.actions.volumes.survey import remove, survey
from meshswarm.client import Client
from meshswarm.control.colocation.groups import specs_in
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.compose_projects.messages import Question
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.model.node import Node
from meshswarm.model.volume_transfer import RETAINED_NAME, staged_name
from meshswarm.store.lookups.backups import is_trial, restores_under_way
from meshswarm.store.lookups.disks import TABLES, Needs, can_mean, held_on
from meshswarm.store.lookups.owners import VOLUME, Owners
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

PAUSES_S = (0.2, 0.5, 1, 2, 4, 8, 16)
"""A node removes the containers of a stack only after it has reported their end."""

Volumes = list[tuple[Node, Item]]


async def volumes_to_delete(client: Client, view: View, stack: str, tell: Tell) -> Volumes:
    """Return the volumes that go with the stack. Raise `Unavailable` if some are out of reach."""
    owners = Owners(view, [stack])
    answers = await survey(client, view.sorted_nodes(), (ItemKind.VOLUME,), 0)
    answers.warn(tell)
    for held in view.held_volumes.values():
        for name, node_id in places_of(held).items():
            node = view.nodes.get(node_id)
            if node and node.name in answers.silent and owners.is_private(name, stack):
                raise Unavailable(
                    f"the volume {name} is on {node.name}, which does not answer",
                    hint="nothing was changed; leave -v out, or try again when the node is back",
                )
    opened = [row for row in restores_under_way(view) if row.opening]
    staged = {staged_name(name, row.staging): row for row in opened for name in row.names}
    found: Volumes = []
    for node in view.sorted_nodes():
        for item in answers.items.get(node.id, ()):
            service = view.services.get(item.service_id)
            owner = service.spec.stack if service else owners.of(VOLUME, item.id)
            if owner != stack or (service and is_trial(service)):
                continue
            is_adopted = item.project == stack and held_on(view, node.id, item.id)
            is_private = item.slot or owners.is_private(item.id, stack)
            if item.id in staged:
                tell(info(f"{staged[item.id].backup} stays open until its command ends"))
            elif (item.is_own or is_adopted) and item.is_local and is_private:
                found.append((node, item))
            elif item.project and not (item.is_own or is_adopted):
                tell(info(f"{item.id} on {node.name} stays: it belongs to Docker Compose"))
            else:
                tell(
                    info(f"{item.id} on {node.name} stays: it is external, shared, or has a driver")
                )
    return found


async def remove_with_volumes(
    client: Client,
    view: View,
    stack: str,
    doomed: Volumes,
    wait_s: float,
    *,
    only: Sequence[str] | None = None,
    keeps_revisions: bool = True,
    tell: Tell,
) -> None:
    """Remove the stack or the services in `only`, then the volumes. Report one list of effects."""
    done: list[tuple[str, str]] = []

    def gather(event: Event) -> None:
        if isinstance(event, Accepted):
            done.extend(event.effects)
        else:
            tell(event)

    forgets = not keeps_revisions and revisions_of(await client.read(Table.STACK_REVISIONS), stack)
    try:
        if only:
            await verbs.remove(client, only, wait_s=wait_s, tell=gather)
        elif only is None and (stack in view.stacks or forgets or preview_named(view, stack)):
            await verbs.remove_stacks(
                client, [stack], keeps_revisions=keeps_revisions, wait_s=wait_s, tell=gather
            )
        await _await_engines(client, view, stack, {name for name, _ in done}, tell)
        for node, item in doomed:
            await _delete(client, node, item, tell)
            done.append((item.id, f"deleted on {node.name}"))
    finally:
        tell(Accepted(tuple(done)))


async def _await_engines(
    client: Client, view: View, stack: str, names: set[str], tell: Tell
) -> None:
    """Wait until the nodes that answer have no container of these services."""
    for pause_s in PAUSES_S if names else ():
        sights, _ = await sights_of(client, view, Question(project=stack))
        if not any(names.intersection(sight.services) for sight in sights.values()):
            return
        await asyncio.sleep(pause_s)
    if names:
        tell(warning("some stopped containers are still on their nodes, which go on removing them"))


def with_dependents(view: View, stack: str, names: Sequence[str]) -> list[str]:
    """Return these services, and those of the stack that depend on them, as Compose's `down`
    does."""
    specs = (view.services[service_id].spec for service_id in dependents_of(view, names))
    return sorted({*names, *(spec.name for spec in specs if spec.stack == stack)})


def volumes_only_of(view: View, names: Collection[str], volumes: Volumes) -> Volumes:
    """Return those of the volumes that these services have used, and that no others mount."""
    rows = (row for row in view.held_volumes.values() if row.service in names)
    used = {name for row in rows for name in places_of(row)}
    others = [x for spec in specs_in(view) if spec.name not in names for x in volumes_of(spec.task)]
    ids = {view.service_ids.get(name) for name in names}
    own = ((node, item) for node, item in volumes if item.id in used or item.service_id in ids)
    return [(node, item) for node, item in own if not any(can_mean(x, item.id) for x in others)]


async def _delete(client: Client, node: Node, item: Item, tell: Tell) -> None:
    async def attempt() -> None:
        view = await client.read(*TABLES)
        # The user has agreed to the removal, so no kept revision holds the volume back.
        force = bool(RETAINED_NAME.fullmatch(item.id)) or Needs(view).is_only_for_rollbacks(item.id)
        await remove(client, view, node, item, force=force, tell=tell)

    for pause_s in PAUSES_S:
        with suppress(Conflict):  # the last attempt reports it
            return await attempt()
        await asyncio.sleep(pause_s)
    return await attempt()
