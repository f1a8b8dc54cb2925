"""List the methods of agents that managers pass on."""

from meshswarm.cluster.node_methods import (
    builds,
    disks,
    images,
    registries,
    transfers,
    volume_backups,
)
from meshswarm.cluster.node_methods.method import NodeMethod

METHODS: dict[str, NodeMethod] = {}
METHODS |= builds.METHODS
METHODS |= disks.METHODS
METHODS |= images.METHODS
METHODS |= registries.METHODS
METHODS |= transfers.METHODS
METHODS |= volume_backups.METHODS
