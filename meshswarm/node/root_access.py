"""Keep a client `root@NAME` for each manager, and revoke those of former managers.

These are ordinary clients.
"""

import asyncio
import logging
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError
from meshswarm.formats.durable_file import replace_file
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.member import ROOT_PREFIX, Member, MemberRole
from meshswarm.node.root_key import NUMBER_FILE, root_key, saved_number
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.node")

RETRY_S = 1.0

GRACE_S = 5.0
"""How long the key of a former manager stays, so that a command on that host, which has demoted the
node, sees its own result."""


def free_number(view: View, node: KeyPair) -> int:
    """Return the number of the node's first client key that was not revoked."""
    rows = ((number, view.members.get(root_key(node, number).id)) for number in count())
    return next(number for number, row in rows if row is None or not row.is_removed)


def own_changes(view: View, node: KeyPair) -> Iterator[PutClientKey | RemoveMember]:
    """Yield the commands that let root on this node in, if the node is a manager."""
    me, key = view.members.get(node.id), root_key(node, free_number(view, node))
    if me is None or not _is_manager(me) or key.id in view.members:
        return
    name = ROOT_PREFIX + me.name
    yield from (RemoveMember(member_id=member.id) for member in _roots(view) if member.name == name)
    yield PutClientKey(name=name, public_key=key.public)


def revocations(view: View) -> list[RemoveMember]:
    """Return the commands that revoke the keys of nodes that are no longer managers."""
    names = {ROOT_PREFIX + member.name for member in view.members.values() if _is_manager(member)}
    return [
        RemoveMember(member_id=member.id) for member in _roots(view) if member.name not in names
    ]


def _roots(view: View) -> list[Member]:
    return [member for member in view.members.values() if member.is_root and not member.is_removed]


def _is_manager(member: Member) -> bool:
    return member.role is MemberRole.MANAGER and not member.is_removed


async def keep_root_access(manager: ManagerNode, node: KeyPair, data_dir: Path) -> None:
    """Follow the members until cancelled."""
    with manager.driver.feed.watching(frozenset({Table.MEMBERS})) as watch:
        while True:
            try:
                await _follow(manager, watch.take()[0], node, data_dir)
            except (MeshswarmError, OSError) as error:
                log.info("the keys of root on the managers are not up to date yet: %s", error)
                await asyncio.sleep(RETRY_S)
            else:
                await watch.wait()


async def _follow(manager: ManagerNode, view: View, node: KeyPair, data_dir: Path) -> None:
    if (number := free_number(view, node)) > saved_number(data_dir):
        await asyncio.to_thread(replace_file, data_dir / NUMBER_FILE, b"%d\n" % number)
    if any(own_changes(view, node)):
        for command in own_changes(await manager.proposals.read(), node):
            await manager.proposals.propose(command)
    elif due := revocations(view):
        await asyncio.sleep(GRACE_S)
        for command in revocations(await manager.proposals.read()):
            if command in due:
                await manager.proposals.propose(command)
