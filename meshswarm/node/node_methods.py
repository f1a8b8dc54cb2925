"""List the methods of agents that managers pass on."""

from meshswarm.cluster.agents import registry_access as registries
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.features.autoscale import access as task_load
from meshswarm.features.builds import access as builds
from meshswarm.features.disks import access as disks
from meshswarm.features.entry.decide.traffic import ANSWERING, COUNTS
from meshswarm.features.images import access as images
from meshswarm.features.volume_backups import access as volume_backups
from meshswarm.features.volume_transfers import access as transfers

METHODS: dict[str, NodeMethod] = {COUNTS: NodeMethod(), ANSWERING: NodeMethod()}
METHODS |= builds.METHODS
METHODS |= disks.METHODS
METHODS |= images.METHODS
METHODS |= registries.METHODS
METHODS |= task_load.METHODS
METHODS |= transfers.METHODS
METHODS |= volume_backups.METHODS
