"""List what earlier releases do not know, so that hosts can be upgraded one after the other.

All managers apply the same log. If one of them did not know a command, an attribute or a member of
an enumeration, it would refuse a command that the others carry out, and their states would differ.
So managers keep new parts out of the log until all of them know these parts
(`cluster.version_filter`). A user's command that needs one is refused with the name of the host to
upgrade. From the proposals of controllers and agents, new parts are left out.

When you add a command, an attribute, a member or a table, list it in `NEWS`. Never change the
result of an existing command, not even the text of a refusal: the state contains it.
`tests/store/test_versions.py` compares the list with the schema of the last release.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Any, get_args

import attrs
from attrs import Factory, evolve, frozen

from meshswarm.errors import Invalid, Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.cluster_lock import ClusterLock
from meshswarm.model.entry import (
    AcmeAccount,
    Certificate,
    EntrySettings,
    HttpEntry,
    Issued,
    SealedKey,
)
from meshswarm.model.file import FileForm, FileUse
from meshswarm.model.member import JoinToken, Member, MemberRole
from meshswarm.model.network import EndpointMode, Network, NetworkMode, NetworkUse, Port, Wire
from meshswarm.model.node import Node, NodeDescription, NodeEvent
from meshswarm.model.service import HealthCheck, Service, ServiceSpec, TaskSpec
from meshswarm.model.task import Task, TaskStatus
from meshswarm.model.volume import HeldVolumes, LostNode, Mount
from meshswarm.store.commands import (
    Batch,
    Command,
    CreateTask,
    Group,
    RegisterNode,
    ReportTasks,
    RetryService,
)
from meshswarm.store.entry_commands import EntryCommand
from meshswarm.store.lock_commands import LockCluster, UnlockCluster
from meshswarm.store.member_commands import (
    BeginAnew,
    FinishRemoval,
    ImportMembers,
    JoinCluster,
    NewMember,
    PutClientKey,
    PutJoinToken,
    RemoveMember,
    RevokeJoinToken,
    SetMemberAddress,
    SetMemberRole,
)
from meshswarm.store.network_commands import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.node_commands import AnnounceRestart, ForgetNode, RecordNodeEvent
from meshswarm.store.view import Table, View
from meshswarm.store.volume_commands import ForgetVolumes, HoldVolumes

Version = tuple[int, int]
"""Major and minor number of a release. Only these can change the content of the log."""

RELEASE: Version = (0, 2)
"""The first release that knows everything in `NEWS`."""


@frozen(kw_only=True)
class News:
    """The additions of one release to the content of logs and snapshots."""

    classes: frozenset[type] = frozenset()
    """Commands, rows, and classes that occur only in new attributes."""
    attributes: Mapping[type, frozenset[str]] = Factory(dict)
    members: Mapping[type[Enum], frozenset[str]] = Factory(dict)
    """New members by name. For older managers, the enumeration's first member takes their place."""


NEWS = News(
    classes=frozenset(
        {
            Access,
            AccessRole,
            AnnounceRestart,
            BeginAnew,
            ClusterLock,
            EndpointMode,
            FileForm,
            FinishRemoval,
            ForgetNetwork,
            ForgetNode,
            ForgetVolumes,
            HeldVolumes,
            HoldVolumes,
            ImportMembers,
            JoinCluster,
            JoinToken,
            LockCluster,
            LostNode,
            Member,
            MemberRole,
            Network,
            NewMember,
            NodeEvent,
            NumberNode,
            PutClientKey,
            PutJoinToken,
            PutNetwork,
            RecordNodeEvent,
            RemoveMember,
            RetryService,
            RevokeJoinToken,
            SetMemberAddress,
            SetMemberRole,
            UnlockCluster,
            Wire,
            *(AcmeAccount, Certificate, EntrySettings, HttpEntry, Issued, SealedKey),
            *get_args(EntryCommand),
        }
    ),
    attributes={
        CreateTask: frozenset({"network_task"}),
        FileUse: frozenset({"form"}),
        HealthCheck: frozenset({"inherited"}),
        Mount: frozenset({"recursive", "subpath"}),
        NetworkUse: frozenset({"driver", "endpoint", "ipam", "ipv6"}),
        Node: frozenset({"events", "number", "restart_ms"}),
        NodeDescription: frozenset({"forbidden", "wire"}),
        Port: frozenset({"is_ingress"}),
        Service: frozenset({"retried_at_ms"}),
        ServiceSpec: frozenset({"endpoint_mode", "on_lost_node"}),
        Task: frozenset({"addresses", "network_task"}),
        TaskSpec: frozenset(
            {
                "exposed",
                "ipc_service",
                "network_service",
                "options",
                "pid_service",
                "port_variables",
                "pull_policy",
                "unset_variables",
            }
        ),
        TaskStatus: frozenset({"has_unnamed_volumes"}),
    },
    members={NetworkMode: frozenset({"BRIDGE"})},
)
"""The additions since release 0.1."""


NEW_TABLES = frozenset(
    {
        Table.HELD_VOLUMES,
        Table.MEMBERS,
        Table.JOIN_TOKENS,
        Table.CLUSTER_LOCKS,
        Table.NETWORKS,
        Table.HTTP_ENTRIES,
        Table.CERTIFICATES,
    }
)
"""Tables that managers of release 0.1 do not have."""


class KnownTables:
    """The tables that a client may request, while some managers may run the earlier release."""

    def __init__(self) -> None:
        self._lacks_new = False

    def asked(self, tables: Iterable[Table]) -> dict[str, list[str]]:
        """Return the request for these tables, limited to tables that the managers know. Without
        `tables`, request all."""
        wanted = tuple(tables) or tuple(Table)
        left = [one.value for one in wanted if not (self._lacks_new and one in NEW_TABLES)]
        return {"tables": left}

    def forgo_new(self, error: Invalid) -> None:
        """Request no new tables from now on. Raises `error` again if new tables were not its
        cause."""
        if self._lacks_new:
            raise error
        self._lacks_new = True


@frozen(kw_only=True)
class Behind:
    """A manager that runs an earlier release."""

    name: str
    version: str


def behind(view: View, members: Iterable[NodeId]) -> Behind | None:
    """Return the first of these managers that is known to run an earlier release, if any."""
    rows = [view.nodes[member] for member in members if member in view.nodes]
    for node in sorted(rows, key=_name):
        if is_earlier(node):
            return Behind(name=node.name, version=node.description.meshswarm_version)
    return None


def is_earlier(node: Node) -> bool:
    """Return whether the node is known to run an earlier release."""
    version = node.description.meshswarm_version
    return bool(version) and release_of(version) < RELEASE


def _name(node: Node) -> str:
    return node.name


def release_of(version: str) -> Version:
    """Return the major and minor number of a version; (0, 0) if it has none."""
    found = re.match(r"(\d{1,6})\.(\d{1,6})", version)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def known_to(command: Command, late: Behind, news: News = NEWS) -> Command | None:
    """Return the command without the parts that the older manager does not know; None if nothing is
    left.

    :raises Unavailable: if a user's command needs such a part.
    """
    if isinstance(command, Batch):
        known = [one for one in command.commands if type(one) not in news.classes]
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
        is_new = value.name in news.members.get(type(value), ())
        return next(iter(type(value))) if is_new else value
    if isinstance(value, Mapping):
        return {key: _without(one, news) for key, one in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return tuple(_without(one, news) for one in value)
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
