"""List the methods of agents that managers pass on, each with the callers that may use it."""

from meshswarm.cluster.agents import registry_access
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.features.autoscale import access as autoscale
from meshswarm.features.backup import access as backup
from meshswarm.features.builds import access as builds
from meshswarm.features.compose_projects import access as compose_projects
from meshswarm.features.disks import access as disks
from meshswarm.features.entry import access as entry
from meshswarm.features.host_paths import access as host_paths
from meshswarm.features.images import access
from meshswarm.features.kept_logs import access as kept_logs
from meshswarm.features.standby import access as standby
from meshswarm.features.volume_backups import access as volume_backups
from meshswarm.features.volume_transfers import access as volume_transfers
from meshswarm.model.access import AccessRole, Need
from meshswarm.network import trial

METHODS: dict[str, NodeMethod] = {
    trial.METHOD: NodeMethod(need=Need(AccessRole.ADMIN, "trying the overlay")),
    **registry_access.METHODS,
    **autoscale.METHODS,
    **backup.METHODS,
    **builds.METHODS,
    **compose_projects.METHODS,
    **disks.METHODS,
    **entry.METHODS,
    **host_paths.METHODS,
    **access.METHODS,
    **kept_logs.METHODS,
    **standby.METHODS,
    **volume_backups.METHODS,
    **volume_transfers.METHODS,
}
