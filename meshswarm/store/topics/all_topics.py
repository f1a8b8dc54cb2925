"""Unite the commands that are defined in the modules of their topics."""

from meshswarm.store.topics.alerts import AlertCommand
from meshswarm.store.topics.backups import BackupCommand
from meshswarm.store.topics.cluster import (
    LockCommand,
    NetworkCommand,
    RecordOwners,
    SetClockBack,
    SetDefaults,
)
from meshswarm.store.topics.credentials import CredentialCommand, RegistryCommand
from meshswarm.store.topics.docker_objects import DockerCommand, DockerSwarmCommand
from meshswarm.store.topics.entry import EntryCommand
from meshswarm.store.topics.git import GitCommand
from meshswarm.store.topics.images import ImageCommand
from meshswarm.store.topics.members import MemberCommand
from meshswarm.store.topics.nodes import NodeCommand
from meshswarm.store.topics.pools import PoolCommand, StepReplicas
from meshswarm.store.topics.stack_revisions import StackRevisionCommand
from meshswarm.store.topics.vitals import JudgeRollout, KeepLastWords, Observe
from meshswarm.store.topics.volume_groups import VolumeGroupCommand
from meshswarm.store.topics.volumes import TransferCommand, VolumeCommand

TopicCommand = (
    AlertCommand
    | StepReplicas
    | BackupCommand
    | CredentialCommand
    | DockerCommand
    | DockerSwarmCommand
    | EntryCommand
    | GitCommand
    | ImageCommand
    | KeepLastWords
    | LockCommand
    | MemberCommand
    | NetworkCommand
    | NodeCommand
    | RecordOwners
    | PoolCommand
    | RegistryCommand
    | StackRevisionCommand
    | VolumeGroupCommand
    | TransferCommand
    | VolumeCommand
    | Observe
    | JudgeRollout
    | SetClockBack
    | SetDefaults
)
