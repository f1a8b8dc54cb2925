"""List the classes of all rows. Importing them takes long, so commands that only read do not."""

from meshswarm.model.alert import Alert, Notification, Receiver
from meshswarm.model.autoscale import Scaling
from meshswarm.model.backup import Backup, BackupPlan, Restore
from meshswarm.model.cluster import ClusterDefaults, ClusterLock
from meshswarm.model.credential import Credential
from meshswarm.model.docker_objects import DeclaredNetwork, DockerSwarm, PostedService
from meshswarm.model.entry import Certificate, HttpEntry
from meshswarm.model.file import Config, KeptFile, Secret, SecretsKey
from meshswarm.model.git import GitSource, GitStack
from meshswarm.model.image import Image
from meshswarm.model.job import Job, Run
from meshswarm.model.kept_logs import LastWords
from meshswarm.model.member import JoinToken, Member
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.node_pool import NodePool
from meshswarm.model.registry import RegistryLogin
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.model.wal import ArchivedVolume
from meshswarm.store.outcome import ClientSession

PlainRow = (
    HeldVolumes
    | Member
    | JoinToken
    | ClusterLock
    | Network
    | HttpEntry
    | Certificate
    | Credential
    | DockerSwarm
    | RegistryLogin
    | Image
    | VolumeTransfer
    | PostedService
    | DeclaredNetwork
    | Receiver
    | Alert
    | Notification
    | Scaling
    | NodePool
    | Owner
    | StackRevision
    | VolumeGroup
    | BackupPlan
    | Backup
    | Restore
    | LastWords
    | GitSource
    | GitStack
    | Observation
    | ClusterDefaults
    | ArchivedVolume
)
"""The rows of tables without indexes. They have the order of `PLAIN_TABLES`."""

Row = (
    Node
    | Service
    | Revision
    | Stack
    | Task
    | ClientSession
    | Config
    | Rollout
    | Secret
    | KeptFile
    | SecretsKey
    | Run
    | Job
    | PlainRow
)
"""The rows that the tables hold."""
