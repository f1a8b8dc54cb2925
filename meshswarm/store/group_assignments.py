"""Tell an agent the volume groups with which its node has work."""

from collections.abc import Mapping

from attrs import Factory, evolve, frozen

from meshswarm.ids import NodeId
from meshswarm.model.registry import NeededImage, images_needed
from meshswarm.model.service import TaskSpec
from meshswarm.model.standby import GroupPeer, VolumeGroup
from meshswarm.store.lookups.standby import (
    is_candidate,
    members_of,
    peers_of,
    sorted_groups,
    spare_epochs,
)
from meshswarm.store.view import View


@frozen(kw_only=True)
class GroupAssignment:
    """A volume group that a node owns, is a failover candidate for, or may have old data of."""

    row: VolumeGroup
    images: tuple[NeededImage, ...] = ()
    """The images that a standby needs for a takeover."""
    peers: tuple[GroupPeer, ...] = ()
    specs: Mapping[str, TaskSpec] = Factory(dict)
    """The services, by name, of which the node must check whether it could start them."""
    spare_epochs: tuple[int, ...] = ()
    """The epochs whose old data the node may delete when it needs the space."""


def group_assignments_of(view: View, node_id: NodeId) -> tuple[GroupAssignment, ...]:
    """Return the node's volume groups, by id."""
    found = []
    for row in sorted_groups(view):
        must_check = is_candidate(view, row, node_id)
        spare = spare_epochs(row, node_id) if node_id in view.nodes else ()
        if must_check or spare or row.concerns(node_id):
            members = members_of(view, row) if row.standby(node_id) else ()
            images = dict.fromkeys(image for spec in members for image in images_needed(spec.task))
            services = filter(None, map(view.service_named, row.services)) if must_check else ()
            specs = {service.spec.name: service.spec.task for service in services}
            given = GroupAssignment(row=row, images=tuple(images), peers=peers_of(view, row))
            found.append(evolve(given, specs=specs, spare_epochs=spare))
    return tuple(found)
