"""List what earlier releases do not know, so that hosts can be upgraded one after the other.

All managers apply the same log. If one of them did not know a command, an attribute or a member of
an enumeration, it would refuse a command that the others carry out, and their states would differ.
So managers keep new parts out of the log until all of them know these parts
(`cluster.members.version_filter`). A user's command that needs one is refused with the name of the
host to upgrade. From the proposals of controllers and agents, new parts are left out.

When you add a command, an attribute, a member or a table, list it in `news`. Never change the
result of an existing command, not even the text of a refusal: the state contains it.
`tests/store/test_versions.py` compares the lists with the schemas of earlier releases.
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
"""This release, which is the last one in `news.releases`."""

OLDEST: Version = (0, 6)
"""The oldest release that can be in one cluster with this one."""

UPGRADE_FIRST = "first install meshswarm 0.6.0, and run `meshswarm cluster upgrade` with it"
"""How nodes before `OLDEST` get there."""

WITH_NETWORKS = WITH_ENCRYPTION = WITH_RESTARTS = (0, 2)
"""The first release with networks across hosts, an encrypted log, and announced restarts."""

WITH_TRANSFERS = (0, 3)
"""The first release that sends images and volumes over the mesh."""

WITH_SOURCES = (0, 4)
"""The first release that records the sources of a built image."""

WITH_HOST_PATHS = (0, 4)
"""The first release in which a path of the host binds a slot."""

WITH_PREFETCH = (0, 4)
"""The first release whose nodes get an image before they have a task with it."""

WITH_LAST_WORDS = (0, 4)
"""The first release that keeps the last lines of failed tasks."""

WITH_GIT = (0, 4)
"""The first release that follows git repositories."""

WITH_FOLDERS = (0, 4)
"""The first release that mounts large files of a project, and parts of its folders."""

WITH_STACK_REVISIONS = (0, 4)
"""The first release in which stacks have revisions."""

WITH_CERTIFICATE_ALERTS = (0, 4)
"""The first release with alerts about certificates and standby copies."""

WITH_REPOSITORY = (0, 4)
"""The first release with backups in a restic repository."""

WITH_RECOVERY = (0, 4)
"""The first release whose rollouts trust health checks, and end their pauses by themselves."""

WITH_ONE_COUNTER = (0, 5)
"""The first release in which the rollback of a service makes a revision of its stack."""

WITH_AILMENTS = (0, 5)
"""The first release whose nodes report what ails them."""

WITH_COMPOSE_HABITS = (0, 5)
"""The first release in which `stop` keeps containers, `run` has tasks, and projects move in."""

WITH_COPIES = (0, 5)
"""The first release that opens and restores any copy, and saves unnamed volumes."""

WITH_STREAMS = (0, 5)
"""The first release with `standby: postgres`."""

WITH_EXPULSION = (0, 5)
"""The first release that distinguishes `node rm --force` from `node leave`."""

WITH_KEPT_RESULTS = (0, 5)
"""The first release that remembers finished tasks after their node is removed."""

WITH_VITALS = (0, 5)
"""The first release that judges requests, keeps logs, and serves certificates from secrets."""

WITH_AGREED_TIME = (0, 6)
"""The first release whose managers compare their clocks, and can set the log's time back."""

WITH_ARCHITECTURES = (0, 6)
"""The first release whose backups record the CPU architecture of PostgreSQL's files."""

WITH_PROTECTION = (0, 6)
"""The first release that keeps all data of a stack in one volume group."""

WITH_REHEARSALS = (0, 6)
"""The first release that runs a release on a copy of the data."""

WITH_PROBLEMS = (0, 6)
"""The first release whose alerts come from the list of problems."""

WITH_WITNESSES = (0, 6)
"""The first release with managers that only vote."""

WITH_SPARE_DATA = (0, 6)
"""The first release whose nodes delete old data without anything new when they need the space."""

WITH_FILES_IN_USE = (0, 6)
"""The first release that restores single files while their tasks run."""

WITH_DNS = (0, 6)
"""The first release whose DNS records follow the nodes."""

WITH_RETENTION = (0, 6)
"""The first release that forgets old builds of removed services, and old keys of pools' nodes."""

WITH_START_CHECKS = (0, 6)
"""The first release whose nodes check whether they could start a service that may move to them."""

WITH_SAFE_DEFAULTS = (0, 7)
"""The first release whose defaults keep old data, narrow keys and protect traffic."""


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
