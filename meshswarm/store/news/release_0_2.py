"""List the additions of release 0.2."""

from typing import get_args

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
    CreateTask,
    RetryService,
)
from meshswarm.store.news.news import News
from meshswarm.store.topics.entry import EntryCommand
from meshswarm.store.topics.locks import LockCluster, UnlockCluster
from meshswarm.store.topics.members import (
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
from meshswarm.store.topics.networks import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.topics.nodes import AnnounceRestart, ForgetNode, RecordNodeEvent
from meshswarm.store.topics.volumes import ForgetVolumes, HoldVolumes
from meshswarm.store.view import Table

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
    tables=frozenset(
        {
            Table.HELD_VOLUMES,
            Table.MEMBERS,
            Table.JOIN_TOKENS,
            Table.CLUSTER_LOCKS,
            Table.NETWORKS,
            Table.HTTP_ENTRIES,
            Table.CERTIFICATES,
        }
    ),
)
