"""Compare the releases of nodes, so that hosts can be upgraded one after the other.

All managers apply the same log. If one of them did not know a command, an attribute or a member of
an enumeration, it would refuse a command that the others carry out, and their states would differ.
So managers keep new parts out of the log until all of them know these parts
(`cluster.members.version_filter`). A user's command that needs one is refused with the name of the
host to upgrade. From the proposals of controllers and agents, new parts are left out.

When you add a command, an attribute, a member or a table, list it in `news`. Never change the
result of an existing command, not even the text of a refusal: the state contains it.
`tests/store/test_versions.py` compares that list with the schema of the release before.
"""

import re
from collections.abc import Iterable

from attrs import frozen

from meshswarm import __version__
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.view import View

Version = tuple[int, int]
"""Major and minor number of a release. Only these can change the content of the log."""

RELEASE: Version = (0, 7)
"""This release, whose additions `news` lists."""

OLDEST: Version = (0, 6)
"""The oldest release that can be in one cluster with this one."""

UPGRADE_FIRST = "first install meshswarm 0.6.0, and run `meshswarm cluster upgrade` with it"
"""How nodes before `OLDEST` get there."""

WITH_COPIES = (0, 5)
"""The first release that opens and restores any copy. Only the replay of old logs needs it."""

WITH_START_CHECKS = (0, 6)
"""The first release whose standbys check a start. Only the replay of old logs needs it."""

WITH_SAFE_DEFAULTS = (0, 7)
"""The first release whose defaults keep old data, narrow keys and protect traffic."""

WITH_ARCHIVES = (0, 7)
"""The first release that archives the WAL of databases without `standby: postgres`."""


@frozen(kw_only=True)
class Behind:
    """A manager that runs an earlier release."""

    name: str
    version: str


def behind(view: View, members: Iterable[NodeId], release: Version = RELEASE) -> Behind | None:
    """Return the manager with the oldest release, if that is known to be before `release`."""
    rows = [view.nodes[member] for member in members if member in view.nodes]
    for node in sorted(rows, key=_oldest_first):
        if is_earlier(node, release):
            return Behind(name=node.name, version=node.description.meshswarm_version)
    return None


def managers_know(view: View, release: Version) -> bool:
    """Return whether no manager is known to run a release before `release`."""
    managers = (node.id for node in view.nodes.values() if node.role is NodeRole.MANAGER)
    return behind(view, managers, release) is None


def is_earlier(node: Node, release: Version = RELEASE) -> bool:
    """Return whether the node is known to run a release before `release`."""
    version = node.description.meshswarm_version
    return bool(version) and release_of(version) < release


def is_before_upgrade(view: View) -> bool:
    """Return whether no node runs this release yet, so that the rules of the last one hold."""
    return all(map(is_earlier, view.nodes.values()))


def too_old(name: str, version: str) -> str | None:
    """Return why a node of this version cannot work with this release. Return None if it can, or
    if its version is not known."""
    if not version or release_of(version) >= OLDEST:
        return None
    return f"{name} runs meshswarm {version}, which cannot work with {__version__}: {UPGRADE_FIRST}"


def _oldest_first(node: Node) -> tuple[Version, str]:
    return release_of(node.description.meshswarm_version), node.name


def release_of(version: str) -> Version:
    """Return the major and minor number of a version; (0, 0) if it has none."""
    found = re.match(r"(\d{1,6})\.(\d{1,6})", version)
    return (int(found[1]), int(found[2])) if found else (0, 0)
