"""Say who may read volume groups: their standbys, and the clients whose stacks own the volumes."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.postgres import EXAMINE, FOLLOW, Examination
from meshswarm.model.volume_group_messages import (
    CONVERT_RETAINED,
    LIST_RETAINED,
    REMOVE_RETAINED,
    SNAPSHOT_SIZES,
    STATUS,
    RetainedOrder,
)
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.view import View


def _speaks_for_itself(view: View, call: NodeCall) -> None:
    """The primary checks that the named node is a standby, by the rows that it has saved."""
    if not isinstance(call.body, dict) or call.body.get("node_id") != call.peer.id:
        raise Denied(f"{call.peer.name} may only ask for its own copies")


def _check_volumes(view: View, call: NodeCall) -> None:
    """The node checks that the order touches no other volumes than those that it names."""
    volumes = codec.structure(call.body, RetainedOrder).volumes
    if call.peer.access.stacks and not volumes:
        raise Denied(f"{call.peer.name} may only use the volumes of its stacks")
    check_stacks(
        [Touched("volume", volume) for volume in volumes], call.peer.name, call.peer.access, view
    )


def _check_examined(view: View, call: NodeCall) -> None:
    volume = codec.structure(call.body, Examination).volume
    check_stacks([Touched("volume", volume)], call.peer.name, call.peer.access, view)


METHODS = {
    FOLLOW: NodeMethod(check_worker=_speaks_for_itself),
    EXAMINE: NodeMethod(
        need=Need(AccessRole.DEPLOY, "examining a database"), check_client=_check_examined
    ),
    STATUS: NodeMethod(need=Need(AccessRole.VIEW)),
    LIST_RETAINED: NodeMethod(need=Need(AccessRole.VIEW)),
    CONVERT_RETAINED: NodeMethod(need=Need(AccessRole.ADMIN, "converting retained data")),
    SNAPSHOT_SIZES: NodeMethod(need=Need(AccessRole.VIEW)),
    REMOVE_RETAINED: NodeMethod(
        need=Need(AccessRole.DEPLOY, "removing retained data"),
        check_client=_check_volumes,
    ),
}
