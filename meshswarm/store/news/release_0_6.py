"""List the additions of release 0.6, topic by topic."""

from meshswarm.model.alert import LISTED_KINDS, Alert, AlertKind
from meshswarm.model.backup import Opening, Part, Rehearsal, TrialResult
from meshswarm.model.cluster_defaults import ClusterDefaults
from meshswarm.model.entry import DnsReport, DnsSettings, DomainRecords, EntrySettings, HttpEntry
from meshswarm.model.node import NodeDescription
from meshswarm.model.standby import StandbyPolicy, Switch, VolumeSet
from meshswarm.model.task import TaskStatus
from meshswarm.model.volume import DatabaseUse, HeldVolumes
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.news.news import News
from meshswarm.store.tables import Table
from meshswarm.store.topics.backups import MarkOpened
from meshswarm.store.topics.clock import SetClockBack
from meshswarm.store.topics.cluster_defaults import SetDefaults
from meshswarm.store.topics.entry import ConfigureDns, PutDnsReport
from meshswarm.store.topics.images import PutImage
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.topics.standby import ReportStartCheck, ShapeSet, SwitchOwner
from meshswarm.store.topics.volume_transfers import ReportTransfer
from meshswarm.store.topics.volumes import HoldVolumes

NEWS = News()

# A host or a task that has run out of memory, and what fills a disk or a volume pool.
NEWS |= News(attributes={NodeDescription: frozenset({"ran_out_of_memory", "disk_use", "pool_use"})})
NEWS |= News(attributes={TaskStatus: frozenset({"memory_killed_at_ms"})})

# The takeovers from before a restore.
NEWS |= News(attributes=dict.fromkeys((VolumeSet, ShapeSet), frozenset({"former_switches"})))

# The loss of a takeover that the return of its source does not lower.
NEWS |= News(attributes=dict.fromkeys((Switch, SwitchOwner), frozenset({"is_final"})))

# The correction of the log's time.
NEWS |= News(classes=frozenset({SetClockBack}))
# The CPU architecture of a backup of PostgreSQL.
NEWS |= News(attributes={Part: frozenset({"arch"})})

# The check whether a standby could start its services.
NEWS |= News(
    classes=frozenset({ReportStartCheck}), attributes={VolumeSet: frozenset({"start_obstacles"})}
)

# The code of an alert's problem, and further kinds of alerts.
NEWS |= News(
    attributes={Alert: frozenset({"code"})},
    members={AlertKind: frozenset(kind.name for kind in LISTED_KINDS)},
)

# The rehearsal of a release.
NEWS |= News(
    classes=frozenset({Rehearsal, TrialResult}),
    attributes={Opening: frozenset({"rehearsal"}), MarkOpened: frozenset({"results"})},
)

# The DNS provider of the entry.
NEWS |= News(
    classes=frozenset({ConfigureDns, PutDnsReport, DnsSettings, DnsReport, DomainRecords}),
    attributes=dict.fromkeys((EntrySettings, HttpEntry), frozenset({"dns"})),
)

# One volume group for all data of a stack.
NEWS |= News(attributes={StandbyPolicy: frozenset({"is_joint"})})

# The restore of single files while their tasks run.
NEWS |= News(
    attributes=dict.fromkeys((VolumeTransfer, ReportTransfer), frozenset({"keeps_running"}))
)

# The defaults for new stacks.
NEWS |= News(
    classes=frozenset({ClusterDefaults, SetDefaults}), tables=frozenset({Table.CLUSTER_DEFAULTS})
)

# The unnamed volumes that a former primary retains.
NEWS |= News(attributes=dict.fromkeys((HeldVolumes, HoldVolumes), frozenset({"unnamed_left"})))

# How a database was started, for the check of later changes.
NEWS |= News(
    classes=frozenset({DatabaseUse}),
    attributes=dict.fromkeys((HeldVolumes, HoldVolumes), frozenset({"database"})),
)

# A manager that only votes.
NEWS |= News(attributes={NodeDescription: frozenset({"is_witness"})})

# The retention of builds, and of the keys of pools' nodes.
NEWS |= News(attributes={PutImage: frozenset({"limits_builds"})})
NEWS |= News(attributes={StepPool: frozenset({"limits_keys"})})
