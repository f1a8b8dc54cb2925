"""Say who may let a node use a repository, and who may read or remove the copies on nodes."""

from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied, Unavailable
from meshswarm.formats import codec
from meshswarm.model import backup_messages as calls
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.backup import Restore
from meshswarm.model.host_data import is_path
from meshswarm.store.command_access import Touched, check_stacks, touched_by_restore
from meshswarm.store.view import View


def _restore_of(view: View, call: NodeCall) -> Restore:
    """Return the restore that the order quotes. The agent trusts the quote."""
    order = codec.structure(call.body, calls.ReadOrder)
    quoted, row = order.restore, view.restores.get(order.restore.id)
    if row is None or row.version < quoted.version:
        raise Unavailable("this manager does not know that restore yet")
    is_true = evolve(quoted, version=row.version, opening=row.opening) == row
    if not (is_true and row.phase.is_open and order.name in row.names):
        raise Denied(f"no such restore of {order.name:.100} is under way")
    return row


def _stages_it(view: View, call: NodeCall) -> None:
    row = _restore_of(view, call)
    if row.origin is None or (row.origin.node_id, row.node_id) != (call.node_id, call.peer.id):
        raise Denied(f"that copy is not being restored on {call.peer.name}")


def _has_opened_it(view: View, call: NodeCall) -> None:
    touched = touched_by_restore(_restore_of(view, call), view)
    check_stacks(touched, call.peer.name, call.peer.access, view)


def _owns_it(view: View, call: NodeCall) -> None:
    name = codec.structure(call.body, calls.Replaced).name
    touched = Touched("path", name, "") if is_path(name) else Touched("volume", name)
    check_stacks([touched], call.peer.name, call.peer.access, view)


_ENABLING = NodeMethod(need=Need(AccessRole.ADMIN, "enabling backups"))
_OF_LEADER = (
    *(calls.UNLOCK, calls.SAVE, calls.SHIP, calls.RELEASE),
    *(calls.FETCH, calls.EXECUTE, calls.DISCARD),
)

METHODS = {
    calls.OPEN: _ENABLING,
    calls.CHECK: _ENABLING,
    **dict.fromkeys(_OF_LEADER, NodeMethod()),
    calls.READ_COPY: NodeMethod(check_worker=_stages_it),
    calls.READ_OPENED: NodeMethod(
        need=Need(AccessRole.DEPLOY, "reading a copy"), check_client=_has_opened_it
    ),
    calls.LIST_REPLACED: NodeMethod(need=Need(AccessRole.VIEW)),
    calls.REMOVE_REPLACED: NodeMethod(
        need=Need(AccessRole.DEPLOY, "removing replaced data"), check_client=_owns_it
    ),
}
