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
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from functools import cache, reduce
from operator import or_
from typing import Any

import attrs
from attrs import Factory, evolve, frozen

from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.commands import Batch, Command, Group, RegisterNode, ReportTasks
from meshswarm.store.news import release_0_2, release_0_3, release_0_4, release_0_5
from meshswarm.store.news.news import News
from meshswarm.store.view import View

Version = tuple[int, int]
"""Major and minor number of a release. Only these can change the content of the log."""

RELEASES: Mapping[Version, News] = {
    (0, 2): release_0_2.NEWS,
    (0, 3): release_0_3.NEWS,
    (0, 4): release_0_4.NEWS,
    (0, 5): release_0_5.NEWS,
}

RELEASE = max(RELEASES)
"""This release."""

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

WITH_VITALS = (0, 5)
"""The first release that judges requests, keeps logs, and serves certificates from secrets."""


@cache
def news_since(release: Version) -> News:
    """Return all additions that this release does not know."""
    return reduce(or_, (news for added, news in RELEASES.items() if added > release), News())


NEWS = news_since((0, 1))
"""The additions since the first release."""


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


def _oldest_first(node: Node) -> tuple[Version, str]:
    return release_of(node.description.meshswarm_version), node.name


def release_of(version: str) -> Version:
    """Return the major and minor number of a version; (0, 0) if it has none."""
    found = re.match(r"(\d{1,6})\.(\d{1,6})", version)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def known_to(command: Command, late: Behind, news: News | None = None) -> Command | None:
    """Return the command without the parts that the older manager does not know; None if nothing is
    left.

    :raises Unavailable: if a user's command needs such a part.
    """
    news = news or news_since(release_of(late.version))
    if isinstance(command, Batch):
        known = tuple(one for one in command.commands if type(one) not in news.classes)
        return evolve(command, commands=_without(known, news)) if known else None
    if isinstance(command, Group):
        parts = (known_to(one, late, news) for one in command.commands)
        kept = tuple(part for part in parts if part is not None and not isinstance(part, Group))
        return evolve(command, commands=kept)
    known_part = None if type(command) in news.classes else _without(command, news)
    if known_part != command and not isinstance(command, RegisterNode | ReportTasks):
        raise Unavailable(
            f"{late.name} still runs meshswarm {late.version}, which does not know this",
            hint=f"upgrade {late.name}, then repeat the command; `meshswarm node ls -o wide` "
            "shows all versions",
        )
    return known_part


def _without(value: Any, news: News) -> Any:
    """Return the value with defaults in place of new attributes, at every depth."""
    if isinstance(value, Enum):
        unknown = news.members.get(type(value), ())
        known = (one for one in type(value) if one.name not in unknown)
        return next(known) if value.name in unknown else value
    if isinstance(value, Mapping):
        return {key: _without(one, news) for key, one in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        kind = list if isinstance(value, list) else tuple  # a list never equals a tuple
        return kind(_without(one, news) for one in value)
    if not attrs.has(type(value)):
        return value
    added = news.attributes.get(type(value), frozenset())
    changes: dict[str, Any] = {}
    for field in attrs.fields(type(value)):
        old = getattr(value, field.name)
        new = _default(field.default) if field.name in added else _without(old, news)
        if new != old:
            changes[field.alias] = new
    return evolve(value, **changes) if changes else value


def _default(default: Any) -> Any:
    return default.factory() if isinstance(default, Factory) else default  # type: ignore[arg-type]
