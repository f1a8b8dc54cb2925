"""Unite the commands that are defined in the modules of their topics."""

from meshswarm.store.topics.alerts import AlertCommand
from meshswarm.store.topics.autoscale import StepReplicas
from meshswarm.store.topics.backups import BackupCommand
from meshswarm.store.topics.credentials import CredentialCommand
from meshswarm.store.topics.docker_objects import DockerCommand
from meshswarm.store.topics.docker_swarm import DockerSwarmCommand
from meshswarm.store.topics.entry import EntryCommand
from meshswarm.store.topics.git import GitCommand
from meshswarm.store.topics.images import ImageCommand
from meshswarm.store.topics.last_words import KeepLastWords
from meshswarm.store.topics.locks import LockCluster, UnlockCluster
from meshswarm.store.topics.members import (
    BeginAnew,
    FinishRemoval,
    ImportMembers,
    JoinCluster,
    PutClientKey,
    PutJoinToken,
    RemoveMember,
    RevokeJoinToken,
    SetMemberAddress,
    SetMemberRole,
)
from meshswarm.store.topics.networks import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.topics.nodes import (
    AnnounceRestart,
    AnnounceShutdown,
    ForgetNode,
    RecordNodeEvent,
    ReportSymptoms,
    SetAilments,
)
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.topics.pools import PoolCommand
from meshswarm.store.topics.registries import RegistryCommand
from meshswarm.store.topics.stack_revisions import StackRevisionCommand
from meshswarm.store.topics.volume_sets import VolumeSetCommand
from meshswarm.store.topics.volume_transfers import TransferCommand
from meshswarm.store.topics.volumes import BindPaths, ForgetVolumes, HoldVolumes

TopicCommand = (
    HoldVolumes
    | ForgetVolumes
    | TransferCommand
    | ForgetNode
    | AnnounceRestart
    | AnnounceShutdown
    | RecordNodeEvent
    | ReportSymptoms
    | SetAilments
    | ImportMembers
    | JoinCluster
    | PutClientKey
    | SetMemberRole
    | SetMemberAddress
    | RemoveMember
    | FinishRemoval
    | PutJoinToken
    | RevokeJoinToken
    | CredentialCommand
    | DockerSwarmCommand
    | BeginAnew
    | LockCluster
    | UnlockCluster
    | NumberNode
    | PutNetwork
    | ForgetNetwork
    | RegistryCommand
    | EntryCommand
    | PoolCommand
    | ImageCommand
    | DockerCommand
    | AlertCommand
    | StepReplicas
    | BindPaths
    | RecordOwners
    | KeepLastWords
    | GitCommand
    | StackRevisionCommand
    | VolumeSetCommand
    | BackupCommand
)
