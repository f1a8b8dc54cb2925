"""Say who may compare and change the volume of a project's folder."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.features.project_folders.messages import APPLY, LOOK, RETURN, UPLOAD, Asked
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.guards.powers import check_entering
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.view import View


def _check_reader(view: View, call: NodeCall) -> None:
    volume = codec.structure(call.body, Asked).volume
    check_stacks([Touched("volume", volume)], call.peer.name, call.peer.access, view)


def _check_writer(view: View, call: NodeCall) -> None:
    """Check the powers of the volume's tasks too, since its files may be their code."""
    _check_reader(view, call)
    for task in tasks_using(view, call.node_id, [codec.structure(call.body, Asked).volume]):
        check_entering(view, task, call.peer.name, call.peer.access)


_WRITING = NodeMethod(need=Need(AccessRole.DEPLOY, "sending a folder"), check_client=_check_writer)

METHODS = {
    LOOK: NodeMethod(
        need=Need(AccessRole.DEPLOY, "comparing a folder"), check_client=_check_reader
    ),
    UPLOAD: _WRITING,
    APPLY: _WRITING,
    RETURN: _WRITING,
}
