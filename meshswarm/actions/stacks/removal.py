"""Remove a stack, and on request its volumes."""

import asyncio
from contextlib import suppress
from functools import partial

from meshswarm.actions.events import Accepted, Event, Tell, info
from meshswarm.actions.services import verbs
from meshswarm.actions.volumes.survey import remove, survey
from meshswarm.client import Client
from meshswarm.errors import Conflict, Unavailable
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.model.node import Node
from meshswarm.model.volume_transfer import ASIDE
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.lookups.owners import VOLUME, Owners
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import View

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
    found: Volumes = []
    for node in view.sorted_nodes():
        for item in answers.items.get(node.id, ()):
            if item.slot or owners.of(VOLUME, item.id) != stack:
                continue
            if item.is_own and item.is_local and owners.is_private(item.id, stack):
                found.append((node, item))
            else:
                tell(
                    info(f"{item.id} on {node.name} stays: it is external, shared, or has a driver")
                )
    return found


async def remove_with_volumes(
    client: Client, view: View, stack: str, doomed: Volumes, wait_s: float, *, tell: Tell
) -> None:
    """Remove the stack and then the volumes, and report all effects as one list."""
    done: list[tuple[str, str]] = []

    def gather(event: Event) -> None:
        if isinstance(event, Accepted):
            done.extend(event.effects)
        else:
            tell(event)

    try:
        if stack in view.stacks:
            await verbs.remove_stacks(client, [stack], wait_s=wait_s, tell=gather)
        for node, item in doomed:
            await _delete(client, node, item, tell)
            done.append((item.id, f"deleted on {node.name}"))
    finally:
        tell(Accepted(tuple(done)))


async def _delete(client: Client, node: Node, item: Item, tell: Tell) -> None:
    is_aside = bool(ASIDE.fullmatch(item.id))  # the user has agreed to its removal too
    attempt = partial(remove, client, node=node, item=item, force=is_aside, tell=tell)
    for pause_s in PAUSES_S:
        with suppress(Conflict):  # the last attempt reports it
            return await attempt(await client.read(*TABLES))
        await asyncio.sleep(pause_s)
    return await attempt(await client.read(*TABLES))
