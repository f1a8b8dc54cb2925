"""List the additions of release 0.5, topic by topic."""

from meshswarm.model import standby as sets
from meshswarm.model.ailment import Ailment, AilmentKind, Symptoms
from meshswarm.model.image import ImageName
from meshswarm.model.node import Node
from meshswarm.model.service import TaskSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.store.commands import RevertService, RollBackService, SetGrace
from meshswarm.store.news.news import News
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.topics.nodes import ReportSymptoms, SetAilments
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack
from meshswarm.store.topics.standby import (
    BeginTakeover,
    CloseWayBack,
    ReportFenced,
    ReportLastWrite,
    RestoreSnapshot,
    ReturnSet,
    SeizeSet,
    SwitchOwner,
)
from meshswarm.store.topics.volumes import BindPaths

NEWS = News(
    classes=frozenset({Ailment, AilmentKind, Symptoms, ReportSymptoms, SetAilments}),
    attributes={Node: frozenset({"symptoms", "ailments"})},
)
NEWS |= News(
    classes=frozenset({SeizeSet, ReturnSet, CloseWayBack, ReportFenced, ReportLastWrite}),
    attributes={
        sets.VolumeSet: frozenset({"earlier_switches", "way_back"}),
        sets.Takeover: frozenset({"cause", "unheard_ms"}),
        sets.Switch: frozenset({"epoch", "source_name", "cause", "copied_ms", "is_measured"}),
        BeginTakeover: frozenset({"cause", "unheard_ms"}),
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
        BindPaths: frozenset({"volumes", "has_unnamed"}),
    },
)


NEWS |= News(
    attributes=dict.fromkeys((RestoreSnapshot, RollBackStack), frozenset({"empties_newer"}))
)
