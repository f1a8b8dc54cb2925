"""Read the swarm of Docker's API from a view."""

from meshswarm.model.docker_objects import SWARM, DockerSwarm
from meshswarm.model.member import MemberRole
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.view import View


def swarm_of(view: View) -> DockerSwarm:
    """Return the swarm's row, or the one with the defaults."""
    return view.docker_swarms.get(SWARM) or DockerSwarm()


def is_swarm_active(view: View) -> bool:
    """Return False after `swarm leave`, as long as the cluster is an empty one of one node."""
    is_used = view.services or view.jobs or view.secrets or view.configs
    return not swarm_of(view).has_left or bool(is_used) or count_nodes(view) > 1


def count_nodes(view: View) -> int:
    """Return the number of nodes, including members that have not started yet."""
    members = view.members.values()
    waiting = (
        member.id
        for member in members
        if member.role is not MemberRole.CLIENT and not member.is_removed
    )
    return len({*view.nodes, *waiting})


def wanted_role(view: View, node: Node) -> NodeRole:
    """Return the role that the node is meant to have, which it takes after a restart."""
    member = view.members.get(node.id)
    is_node = member is not None and member.role is not MemberRole.CLIENT
    return NodeRole(member.role.value) if member and is_node else node.role
