"""Gather the copies of all nodes, find those that a user means, and delete single ones."""

import asyncio
from collections.abc import Sequence
from functools import partial

from meshswarm.actions.backups import restoring
from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.actions.services.names import in_project
from meshswarm.actions.standby.copies import REMOVE_S, ask_nodes
from meshswarm.client import Client
from meshswarm.errors import Invalid, NotFound
from meshswarm.features.backup.decide.copies import (
    Copy,
    all_copies,
    copy_named,
    data_with_copies,
    services_of,
    sources_named,
)
from meshswarm.features.backup.decide.uses import Choice
from meshswarm.formats import codec
from meshswarm.model import volume_backup
from meshswarm.model.backup import Origin, OriginKind
from meshswarm.model.backup_messages import LIST_REPLACED, REMOVE_REPLACED, Replaced
from meshswarm.model.service import RuntimeKind
from meshswarm.model.standby_messages import (
    LIST_RETAINED,
    REMOVE_RETAINED,
    SNAPSHOT_SIZES,
    RetainedData,
    RetainedOrder,
)
from meshswarm.model.volume_backup import KeptBackup
from meshswarm.store.lookups.restored import awaits_restore
from meshswarm.store.lookups.streams import has_pool
from meshswarm.store.topics.standby import DropSnapshot
from meshswarm.store.view import Table, View

TABLES = (*restoring.TABLES, Table.STACKS, Table.OWNERS, Table.MEMBERS)

ANSWER_S = 15.0


async def gathered(
    client: Client, view: View, tell: Tell = ignore, *, with_sizes: bool = False
) -> list[Copy]:
    """Return all copies, the newest first. Warn of each node whose copies are not known.

    Without `with_sizes`, snapshots have no size. Measuring a snapshot means listing its files.
    """
    nodes = [server for server in view.servers() if not awaits_restore(view, server.id)]
    engines = [node for node in nodes if node.description.runtimes != (RuntimeKind.PROCESS,)]
    pools = [node for node in engines if has_pool(node)]
    primaries = {row.primary for row in view.volume_sets.values() if row.kept and with_sizes}
    async with asyncio.TaskGroup() as group:
        retained_data = group.create_task(
            ask_nodes(client, pools, LIST_RETAINED, list[RetainedData], ANSWER_S), name="asides"
        )
        replaced = group.create_task(
            ask_nodes(client, engines, LIST_REPLACED, list[Replaced], ANSWER_S), name="replaced"
        )
        files = group.create_task(
            ask_nodes(client, nodes, volume_backup.LIST, list[KeptBackup], ANSWER_S), name="files"
        )
        measuring = (node for node in engines if node.id in primaries)
        sizes, _ = await ask_nodes(client, measuring, SNAPSHOT_SIZES, dict[str, dict[str, int]])
    silent = retained_data.result()[1] | replaced.result()[1] | files.result()[1]
    for name, why in sorted(silent.items()):
        tell(warning(f"the copies on {name} are not known: {why}"))
    by_key = {key: by_name for own in sizes.values() for key, by_name in own.items()}
    return all_copies(
        view, retained_data.result()[0], replaced.result()[0], files.result()[0], by_key
    )


def full_name(view: View, copies: Sequence[Copy], text: str) -> str:
    """Return the full name of the service, slot or volume that `text` means in this folder."""
    data = data_with_copies(view, copies)
    names = {name for other in data for name in (other.name, *other.slots, *services_of(other))}
    return in_project(view, text, {*names, *view.stacks, *view.service_ids})


def choice_of(view: View, copies: Sequence[Copy], text: str) -> Choice:
    """Return a `Choice` that selects the newest copy of this service, volume or stack."""
    if (copy := copy_named(copies, text)) is not None:
        first = next((part.name for part in copy.content.parts), "NAME")
        raise Invalid(
            f"{text} is a copy, not a service, volume or stack",
            hint=f"name a service, volume or stack, as in: {first} --at {text}",
        )
    name = full_name(view, copies, text)
    return Choice(name=name, sources=sources_named(view, copies, name), copies=copies)


def find_copy(copies: Sequence[Copy], name: str) -> Copy:
    """Return the copy with this name. Raises `NotFound`."""
    if (copy := copy_named(copies, name)) is None:
        raise NotFound(f"there is no copy {name!r:.100}", hint="meshswarm backup ls")
    return copy


def check_removable(copy: Copy) -> Origin:
    """Return where the copy lies. Raises `Invalid` for a backup in the repository."""
    if copy.origin is None:
        raise Invalid(
            f"{copy.name} is a backup in the repository, which expires by the rules of --keep",
            hint="meshswarm backup enable --keep RULES",
        )
    return copy.origin


async def remove(client: Client, copy: Copy) -> None:
    """Delete a snapshot, replaced data or a kept file."""
    origin, names = check_removable(copy), tuple(part.name for part in copy.content.parts)
    if origin.kind is OriginKind.SNAPSHOT:
        group_id, _, snapshot = origin.key.partition("/")
        await client.propose(DropSnapshot(id=group_id, name=snapshot))
        return
    call = partial((await client.reach(origin.node_id)).call, timeout_s=REMOVE_S)
    if origin.kind is OriginKind.FILE:
        await call(volume_backup.REMOVE, origin.key)
    elif origin.kind is OriginKind.ASIDE:
        await call(REMOVE_RETAINED, codec.unstructure(RetainedOrder(id=origin.key, volumes=names)))
    else:
        for name in names:
            await call(REMOVE_REPLACED, codec.unstructure(Replaced(name=name, transfer=origin.key)))
