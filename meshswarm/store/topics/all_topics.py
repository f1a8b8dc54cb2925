"""Unite the commands that are defined in the modules of their topics."""

from meshswarm.store.topics.alerts import AlertCommand
from meshswarm.store.topics.autoscale import StepReplicas
from meshswarm.store.topics.backups import BackupCommand
from meshswarm.store.topics.clock import SetClockBack
from meshswarm.store.topics.cluster_defaults import SetDefaults
from meshswarm.store.topics.credentials import CredentialCommand
from meshswarm.store.topics.docker_objects import DockerCommand
from meshswarm.store.topics.docker_swarm import DockerSwarmCommand
from meshswarm.store.topics.entry import EntryCommand
from meshswarm.store.topics.git import GitCommand
from meshswarm.store.topics.images import ImageCommand
from meshswarm.store.topics.last_words import KeepLastWords
from meshswarm.store.topics.locks import LockCommand
from meshswarm.store.topics.members import MemberCommand
from meshswarm.store.topics.networks import NetworkCommand
from meshswarm.store.topics.nodes import NodeCommand
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.topics.pools import PoolCommand
from meshswarm.store.topics.registries import RegistryCommand
from meshswarm.store.topics.stack_revisions import StackRevisionCommand
from meshswarm.store.topics.standby import VolumeGroupCommand
from meshswarm.store.topics.vitals import JudgeRollout, Observe
from meshswarm.store.topics.volume_transfers import TransferCommand
from meshswarm.store.topics.volumes import VolumeCommand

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
