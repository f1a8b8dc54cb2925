"""Unite the commands that are defined in the modules of their topics."""

from meshswarm.store.alert_commands import AlertCommand
from meshswarm.store.autoscale_commands import StepReplicas
from meshswarm.store.credential_commands import CredentialCommand
from meshswarm.store.docker_commands import DockerCommand
from meshswarm.store.docker_swarm_commands import DockerSwarmCommand
from meshswarm.store.entry_commands import EntryCommand
from meshswarm.store.image_commands import ImageCommand
from meshswarm.store.lock_commands import LockCluster, UnlockCluster
from meshswarm.store.member_commands import (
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
from meshswarm.store.network_commands import ForgetNetwork, NumberNode, PutNetwork
from meshswarm.store.node_commands import AnnounceRestart, ForgetNode, RecordNodeEvent
from meshswarm.store.pool_commands import PoolCommand
from meshswarm.store.registry_commands import RegistryCommand
from meshswarm.store.transfer_commands import TransferCommand
from meshswarm.store.volume_commands import ForgetVolumes, HoldVolumes

TopicCommand = (
    HoldVolumes
    | ForgetVolumes
    | TransferCommand
    | ForgetNode
    | AnnounceRestart
    | RecordNodeEvent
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
)
