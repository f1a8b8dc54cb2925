"""List the additions of release 0.4, topic by topic."""

from typing import get_args

from meshswarm.model import backup, git
from meshswarm.model import standby as sets
from meshswarm.model.alert import LATER_KINDS, AlertKind, ReceiverKind
from meshswarm.model.entry import AddressFacts, AddressMove, EntrySettings, HttpEntry
from meshswarm.model.image import Image, ImageName, Manifest, ProjectPath
from meshswarm.model.last_words import KeptLine, LastWords
from meshswarm.model.node import Node, NodeDescription
from meshswarm.model.rollout import Rollout, UpdatePolicy
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.stack_revision import (
    RevisionFile,
    RevisionNote,
    RevisionOutcome,
    StackRevision,
)
from meshswarm.model.task import DesiredState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.commands import PauseRollout, PutStack, RollBackService
from meshswarm.store.news import release_0_5
from meshswarm.store.news.news import News
from meshswarm.store.topics.backups import BackupCommand
from meshswarm.store.topics.entry import PutAddressMove
from meshswarm.store.topics.git import Found, GitCommand
from meshswarm.store.topics.images import NameImage
from meshswarm.store.topics.last_words import KeepLastWords
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack, SettleRevision
from meshswarm.store.topics.standby import VolumeSetCommand
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import Table

NEWS = News()
NEWS |= News(attributes={ImageName: frozenset({"sources"}), NameImage: frozenset({"sources"})})
NEWS |= News(
    attributes={UpdatePolicy: frozenset({"prefers_start_first"})},
    members={DesiredState: frozenset({"FETCHED"})},
)
NEWS |= News(
    attributes={
        UpdatePolicy: frozenset({"trusts_health"}),
        Rollout: frozenset({"is_stable"}),
        RollBackService: frozenset({"is_stable"}),
        PauseRollout: frozenset({"after_failure"}),
    }
)
NEWS |= News(classes=frozenset({BindPaths}))
NEWS |= News(
    classes=frozenset({KeepLastWords, KeptLine, LastWords}), tables=frozenset({Table.LAST_WORDS})
)
NEWS |= News(
    classes=frozenset({AddressFacts, AddressMove, PutAddressMove}),
    attributes={
        EntrySettings: frozenset({"address", "address_command"}),
        HttpEntry: frozenset({"move"}),
        NodeDescription: frozenset({"floating"}),
    },
)
NEWS |= News(members={AlertKind: frozenset(kind.name for kind in LATER_KINDS)})
NEWS |= News(members={ReceiverKind: frozenset({"HEARTBEAT"})})
NEWS |= News(
    classes=frozenset({AnnounceShutdown}), attributes={Node: frozenset({"is_shutting_down"})}
)
NEWS |= News(classes=frozenset({Owner, RecordOwners}), tables=frozenset({Table.OWNERS}))

NEWS |= News(
    classes=frozenset({ProjectPath}),
    attributes={
        Mount: frozenset({"project_path", "content"}),
        Manifest: frozenset({"files"}),
        Image: frozenset({"is_discarded"}),
    },
    members={MountKind: frozenset({"PROJECT"})},
)

NEWS |= News(
    classes=frozenset({RevisionFile, RevisionNote, RevisionOutcome, StackRevision}),
    attributes={
        Stack: frozenset({"revision"}),
        PutStack: frozenset({"note", "builds_on", "file_versions", "git_attempt"}),
    },
    tables=frozenset({Table.STACK_REVISIONS}),
)
NEWS |= News(classes=frozenset({RevertStack, RollBackStack, SettleRevision}))

NEWS |= News(
    classes=frozenset({sets.StandbyPolicy, sets.PoolFacts, sets.VolumeSet, sets.Change})
    | {sets.Standby, sets.CopyState, sets.Offer, sets.KeptSnapshot}
    | {sets.Takeover, sets.TakeoverKind, sets.Switch}
    | ({*get_args(VolumeSetCommand)} - release_0_5.NEWS.classes),
    attributes={ServiceSpec: frozenset({"standby"}), NodeDescription: frozenset({"volume_pool"})},
    tables=frozenset({Table.VOLUME_SETS}),
)

NEWS |= News(
    classes=frozenset({backup.BackupPlan, backup.Keep, backup.Backup, backup.Part, backup.PartKind})
    | {backup.Restore, backup.RestorePhase, backup.Import, *get_args(BackupCommand)},
    attributes={
        BackupSpec: frozenset({"restore", "rebuilds"}),
        VolumeTransfer: frozenset({"folders", "keeps_aside"}),
    },
    tables=frozenset({Table.BACKUP_PLANS, Table.BACKUPS, Table.RESTORES}),
)

NEWS |= News(
    classes=frozenset({git.GitSource, git.SourceSpec, git.Folder, git.SealedLogin, git.Commit})
    | {git.GitStack, git.GitEvent, git.SyncOutcome, git.Drift, git.Overridden, git.Reading}
    | {Found, *get_args(GitCommand)},
    tables=frozenset({Table.GIT_SOURCES, Table.GIT_STACKS}),
)
