"""List the additions of release 0.7, topic by topic."""

from meshswarm.model.access import Access
from meshswarm.model.git import SourceSpec
from meshswarm.model.network import Wire
from meshswarm.model.rollout import Rollout
from meshswarm.model.stack import Stack
from meshswarm.model.standby import KeptSnapshot, VolumeSet
from meshswarm.model.task import TaskStatus
from meshswarm.model.volume import HeldVolumes
from meshswarm.store.commands import PutService, RemoveService, RemoveStack
from meshswarm.store.news.news import News
from meshswarm.store.topics.jobs import RemoveJob
from meshswarm.store.topics.standby import KeepSnapshot, ShapeSet, SwitchOwner
from meshswarm.store.topics.volume_transfers import BeginTransfer
from meshswarm.store.topics.volumes import HoldVolumes

NEWS = News()

# Each route is ready by its own port.
NEWS |= News(attributes={TaskStatus: frozenset({"closed_ports"})})

# Nodes refuse plain traffic between public addresses.
NEWS |= News(attributes={Wire: frozenset({"lacks_wireguard"})})

# The powers over hosts that an admin grants a key or a git source.
NEWS |= News(attributes={Access: frozenset({"powers"})})

# The undoing of a failed update, and the revisions that outlast services and stacks.
NEWS |= News(attributes=dict.fromkeys((PutService, Rollout), frozenset({"rolls_back"})))
NEWS |= News(attributes=dict.fromkeys((RemoveService, RemoveJob), frozenset({"keeps_stack"})))
NEWS |= News(
    attributes={RemoveStack: frozenset({"keeps_revisions"}), Stack: frozenset({"outlives_parts"})}
)

# Nodes retain the unnamed volumes of removed services, and what `volume restore` replaces.
NEWS |= News(attributes=dict.fromkeys((HeldVolumes, HoldVolumes), frozenset({"unnamed_removed"})))
NEWS |= News(attributes={BeginTransfer: frozenset({"keeps_aside"})})

# Daily snapshots.
NEWS |= News(attributes=dict.fromkeys((KeptSnapshot, KeepSnapshot), frozenset({"is_daily"})))

# A git source's own key for SOPS.
NEWS |= News(attributes={SourceSpec: frozenset({"has_own_key"})})

# Nodes retain the snapshots that a new primary lacks, or whose volume group ends.
NEWS |= News(
    attributes={
        ShapeSet: frozenset({"notes_stranded"}),
        SwitchOwner: frozenset({"notes_stranded"}),
        VolumeSet: frozenset({"notes_stranded", "stranded"}),
    }
)
