"""List the additions of release 0.3, topic by topic."""

from typing import get_args

from meshswarm.model.alert import (
    Alert,
    AlertChange,
    AlertKind,
    Notification,
    Receiver,
    ReceiverKind,
)
from meshswarm.model.autoscale import Autoscale, Metric, Period, Scaling, Step, StepReason, Target
from meshswarm.model.credential import Credential, CredentialKind
from meshswarm.model.docker_objects import DeclaredNetwork, PostedService
from meshswarm.model.docker_swarm import DockerSwarm, ShownToken
from meshswarm.model.file import FileUse
from meshswarm.model.image import Blob, Image, ImageName, Manifest
from meshswarm.model.job import RunReason
from meshswarm.model.node import NodeDescription
from meshswarm.model.node_pool import (
    NodeOffer,
    NodePool,
    PoolEvent,
    PoolNode,
    PoolPhase,
    PoolSpec,
    PoolState,
)
from meshswarm.model.registry import RegistryLogin
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.task import Reason
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.store.news.news import News
from meshswarm.store.topics.alerts import AlertCommand
from meshswarm.store.topics.autoscale import StepReplicas
from meshswarm.store.topics.credentials import CredentialCommand
from meshswarm.store.topics.docker_objects import DockerCommand
from meshswarm.store.topics.docker_swarm import DockerSwarmCommand
from meshswarm.store.topics.images import NameImage, PutImage, RemoveImage
from meshswarm.store.topics.members import RemoveMember
from meshswarm.store.topics.pools import PoolCommand
from meshswarm.store.topics.registries import PutRegistryLogin, RemoveRegistryLogin
from meshswarm.store.topics.volume_transfers import TransferCommand
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import Table

NEWS = News(attributes={TaskSpec: frozenset({"image_digest"})})
NEWS |= News(attributes={NodeDescription: frozenset({"low_disk", "images"})})
NEWS |= News(attributes={ForgetVolumes: frozenset({"if_unused"})})
NEWS |= News(attributes={RemoveMember: frozenset({"is_lost"})})
NEWS |= News(attributes={FileUse: frozenset({"is_template"})})
NEWS |= News(members={MountKind: frozenset({"IMAGE"})})

NEWS |= News(
    classes=frozenset({Blob, Manifest, ImageName, Image, PutImage, NameImage, RemoveImage}),
    tables=frozenset({Table.IMAGES}),
)
NEWS |= News(
    classes=frozenset({RegistryLogin, PutRegistryLogin, RemoveRegistryLogin}),
    attributes={TaskSpec: frozenset({"resolved_image"})},
    tables=frozenset({Table.REGISTRY_LOGINS}),
)
NEWS |= News(
    classes=frozenset({Credential, CredentialKind, *get_args(CredentialCommand)}),
    tables=frozenset({Table.CREDENTIALS}),
)
NEWS |= News(
    classes=frozenset({DockerSwarm, ShownToken, *get_args(DockerSwarmCommand)}),
    tables=frozenset({Table.DOCKER_SWARMS}),
)

NEWS |= News(
    classes=frozenset({VolumeTransfer, TransferKind, TransferPhase, *get_args(TransferCommand)}),
    members={Reason: frozenset({"VOLUME_TRANSFER"})},
    tables=frozenset({Table.VOLUME_TRANSFERS}),
)
NEWS |= News(
    classes=frozenset({Alert, AlertChange, AlertKind, Notification, Receiver, ReceiverKind}),
    tables=frozenset({Table.ALERT_RECEIVERS, Table.ALERTS, Table.NOTIFICATIONS}),
)
NEWS |= News(classes=frozenset(get_args(AlertCommand)))
NEWS |= News(
    classes=frozenset({NodePool, NodeOffer, PoolEvent, PoolNode, PoolPhase, PoolSpec, PoolState}),
    tables=frozenset({Table.NODE_POOLS}),
)
NEWS |= News(classes=frozenset(get_args(PoolCommand)))
NEWS |= News(
    classes=frozenset({Autoscale, Metric, Period, Target, Scaling, Step, StepReason, StepReplicas}),
    attributes={ServiceSpec: frozenset({"autoscale"})},
    tables=frozenset({Table.SCALINGS}),
)
NEWS |= News(
    classes=frozenset({BackupSpec}),
    attributes={ServiceSpec: frozenset({"backup"})},
    members={RunReason: frozenset({"BACKUP_FAILED"})},
)
NEWS |= News(
    classes=frozenset({PostedService, DeclaredNetwork, *get_args(DockerCommand)}),
    tables=frozenset({Table.POSTED_SERVICES, Table.DECLARED_NETWORKS}),
)
