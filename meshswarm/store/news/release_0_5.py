"""List the additions of release 0.5, topic by topic."""

from meshswarm.model import standby as sets
from meshswarm.model.access import Access
from meshswarm.model.ailment import Ailment, AilmentKind, Symptoms
from meshswarm.model.alert import OBSERVED_KINDS, AlertKind
from meshswarm.model.backup import Opening, Origin, OriginKind, Part, Restore
from meshswarm.model.entry import Certificate
from meshswarm.model.image import ImageName
from meshswarm.model.member import Member
from meshswarm.model.node import Node, NodeDescription
from meshswarm.model.postgres import Goal, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import TaskSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.model.vitals import Observation
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.commands import PutStack, RevertService, RollBackService, SetGrace
from meshswarm.store.news.news import News
from meshswarm.store.topics.backups import CloseRestore, EndHold, MarkOpened, RenewOpening
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.topics.members import BeginAnew, FinishRemoval, RemoveMember
from meshswarm.store.topics.nodes import ForgetNode, ReportSymptoms, SetAilments
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack
from meshswarm.store.topics.standby import (
    BeginTakeover,
    CloseWayBack,
    DoubtStreams,
    GuideStream,
    ReportArchive,
    ReportFenced,
    ReportLastWrite,
    ReportOwner,
    ReportServer,
    ReportSync,
    RestoreSnapshot,
    ReturnSet,
    SeizeSet,
    SwitchOwner,
)
from meshswarm.store.topics.vitals import JudgeRollout, Observe
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import Table

NEWS = News(
    classes=frozenset({Ailment, AilmentKind, Symptoms, ReportSymptoms, SetAilments}),
    attributes={Node: frozenset({"symptoms", "ailments"})},
)
NEWS |= News(
    classes=frozenset({SeizeSet, ReturnSet, CloseWayBack, ReportFenced, ReportLastWrite}),
    attributes={
        sets.VolumeSet: frozenset({"earlier_switches", "way_back"}),
        sets.Takeover: frozenset({"cause", "unheard_ms", "was_unused"}),
        sets.Switch: frozenset(
            {"epoch", "source_name", "cause", "copied_ms", "is_measured", "drain_by_ms"}
        ),
        BeginTakeover: frozenset({"cause", "unheard_ms", "was_unused"}),
        SwitchOwner: frozenset({"keeps_history"}),
    },
)


NEWS |= News(
    attributes={RollBackService: frozenset({"stack_revision"}), StackRevision: frozenset({"only"})}
)

_ROLLBACKS = (RollBackService, RollBackStack, RevertService, RevertStack, PostService)
NEWS |= News(attributes=dict.fromkeys(_ROLLBACKS, frozenset({"with_names"})))
NEWS |= News(attributes={ImageName: frozenset({"rejected_by"})})


NEWS |= News(
    classes=frozenset({SetGrace}),
    attributes={
        Task: frozenset({"grace_s", "grace_until_ms"}),
        TaskSpec: frozenset({"is_one_off"}),
        PutStack: frozenset({"recreated"}),
        BindPaths: frozenset({"volumes", "has_unnamed"}),
    },
)


NEWS |= News(
    attributes=dict.fromkeys((RestoreSnapshot, RollBackStack), frozenset({"empties_newer"}))
)
NEWS |= News(
    classes=frozenset(
        {Origin, OriginKind, Opening, MarkOpened, RenewOpening, CloseRestore, EndHold}
    ),
    attributes={
        Part: frozenset({"target"}),
        Restore: frozenset({"origin", "sources", "paths", "opening", "is_joint"}),
        VolumeTransfer: frozenset({"paths"}),
        BeginAnew: frozenset({"always_holds"}),
    },
)


NEWS |= News(
    classes=frozenset(
        {GuideStream, ReportSync, ReportServer, ReportArchive, sets.Stream, sets.Archive}
        | {DoubtStreams, Recovery, Server, Goal, NeededImage}
    ),
    attributes={
        sets.StandbyPolicy: frozenset({"streams"}),
        sets.PoolFacts: frozenset({"stream_obstacle"}),
        sets.KeptSnapshot: frozenset({"backup", "position"}),
        sets.VolumeSet: frozenset({"stream"}),
        ReportOwner: frozenset({"positions"}),
        Part: frozenset({"recovery"}),
        Restore: frozenset({"goal"}),
    },
)

NEWS |= News(
    classes=frozenset({Observation, Observe, JudgeRollout}),
    attributes={
        Rollout: frozenset({"awaits_answers", "rejection"}),
        Access: frozenset({"hides_others"}),
        Certificate: frozenset({"source", "names"}),
    },
    members={AlertKind: frozenset(kind.name for kind in OBSERVED_KINDS)},
    tables=frozenset({Table.OBSERVATIONS}),
)
NEWS |= News(attributes={NodeDescription: frozenset({"second_writers", "compose_doubles"})})
NEWS |= News(attributes={RemoveMember: frozenset({"expels"}), Member: frozenset({"is_expelled"})})
NEWS |= News(
    attributes=dict.fromkeys(
        (ForgetNode, RemoveMember, FinishRemoval, StepPool), frozenset({"keeps_results"})
    )
)
