"""List the methods of agents that managers pass on."""

from meshswarm.cluster.node_methods import (
    builds,
    disks,
    images,
    registries,
    task_load,
    transfers,
    volume_backups,
)
from meshswarm.cluster.node_methods.method import NodeMethod
from meshswarm.entry.traffic import ANSWERING, COUNTS

METHODS: dict[str, NodeMethod] = {COUNTS: NodeMethod(), ANSWERING: NodeMethod()}
METHODS |= builds.METHODS
METHODS |= disks.METHODS
METHODS |= images.METHODS
METHODS |= registries.METHODS
METHODS |= task_load.METHODS
METHODS |= transfers.METHODS
METHODS |= volume_backups.METHODS
