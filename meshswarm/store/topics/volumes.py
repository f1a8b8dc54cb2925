"""Define the commands about volumes that bind slots to nodes. They belong to
`store.commands.Simple`."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.ids import Index, NodeId, ServiceId
from meshswarm.model.volume import DatabaseUse


@frozen(kw_only=True)
class HoldVolumes:
    """Record which volumes a slot's task has used on its node.

    Refused if a later task of the slot is known, or if a user has released the volumes since.
    """

    service: str
    slot: str
    node_id: NodeId
    names: tuple[str, ...]
    placed_at: Index
    unnamed_of: ServiceId | None = None
    elsewhere: Mapping[str, NodeId] = Factory(dict)
    unnamed_left: Mapping[NodeId, ServiceId] = Factory(dict)
    unnamed_removed: tuple[tuple[NodeId, ServiceId], ...] = ()
    database: DatabaseUse | None = None


@frozen(kw_only=True)
class BindPaths:
    """Bind a slot to the node whose host has data at these paths, before its first task starts.

    The service need not exist yet. A path that the slot has used already keeps its node.
    """

    service: str
    slot: int
    node_id: NodeId
    paths: tuple[str, ...]
    volumes: tuple[str, ...] = ()
    """Volumes of the node's engine, which bind the slot like the paths."""
    has_unnamed: bool = False
    """Whether a container of Compose on the node has unnamed volumes for the slot."""


@frozen(kw_only=True)
class ForgetVolumes:
    """Let slots start on other nodes, without the data in these volumes.

    The unnamed volumes of a slot have the slot's name, `SERVICE.SLOT`. Refused if no slot is bound
    to one of the volumes. Without `force`, also refused if a task runs with one of them on a node
    that is ready and not drained.
    """

    node_id: NodeId
    names: tuple[str, ...]
    force: bool = False
    if_unused: bool = False
    """Whether to refuse for every task on the node that has not ended, even before it runs."""


VolumeCommand = BindPaths | ForgetVolumes | HoldVolumes
