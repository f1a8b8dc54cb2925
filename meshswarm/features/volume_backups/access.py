"""Say who may make, read and restore backups of volumes."""

from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Conflict, Denied, Unavailable
from meshswarm.formats import codec
from meshswarm.model import volume_backup as backups
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.volume_backup import BackupSource, Upload, name_parts
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.guards.powers import check_entering
from meshswarm.store.lookups.volume_transfers import NodeDown, source_of
from meshswarm.store.view import View


def _check_volume(view: View, call: NodeCall, volume: str) -> None:
    check_stacks([Touched("volume", volume)], call.peer.name, call.peer.access, view)


def _check_source(view: View, call: NodeCall) -> None:
    source = codec.structure(call.body, BackupSource)
    _check_volume(view, call, source.volume)
    if source.task_id is not None:
        task = view.tasks.get(source.task_id)
        if task is None:
            raise Unavailable(f"this manager knows no task {source.task_id:.100}")
        service = Touched("service", task.service_name, task.stack)
        check_stacks([service], call.peer.name, call.peer.access, view)
        check_entering(view, task, call.peer.name, call.peer.access)


def _check_keeper(view: View, call: NodeCall) -> None:
    """Allow a worker exactly the backup that a run under way tells it to keep."""
    asked = codec.structure(call.body, BackupSource)
    node = view.nodes.get(call.peer.id)

    def is_for_worker(spec: backups.BackupSpec | None) -> bool:
        return bool(node and spec and (spec.volume, spec.to) == (asked.volume, node.name))

    for run in view.runs.values():
        spec = view.services[run.service_id].spec.backup
        if spec is not None and is_for_worker(spec) and not run.phase.is_over:
            try:
                due = evolve(source_of(view, spec, "`node`"), timeout_s=asked.timeout_s)
            except NodeDown as error:  # the mesh would pass it on as a final `Conflict`
                raise Unavailable(error.message) from error
            if due == asked and call.node_id == due.node_id:
                return
    if any(is_for_worker(job.spec.service.backup) for job in view.jobs.values()):
        # The leader may be ahead of this manager, and then tries again.
        raise Unavailable(f"no such backup of {asked.volume} is under way")
    raise Denied(f"{call.peer.name} keeps no backups of {asked.volume}")


def _check_kept(view: View, call: NodeCall) -> None:
    _check_volume(view, call, name_parts(call.body)[0])


def _check_upload(view: View, call: NodeCall) -> None:
    upload = codec.structure(call.body, Upload)
    _check_volume(view, call, upload.volume)
    if upload.id in view.volume_transfers:
        raise Conflict(f"the restore {upload.id} has begun already")


_RESTORING = NodeMethod(
    need=Need(AccessRole.DEPLOY, "restoring a volume"), check_client=_check_upload
)

METHODS = {
    backups.MAKE: NodeMethod(
        need=Need(AccessRole.DEPLOY, "backing up a volume"),
        check_client=_check_source,
        check_worker=_check_keeper,
    ),
    backups.KEEP: NodeMethod(),
    backups.LIST: NodeMethod(need=Need(AccessRole.VIEW)),
    backups.READ: NodeMethod(
        need=Need(AccessRole.DEPLOY, "reading a backup"), check_client=_check_kept
    ),
    backups.REMOVE: NodeMethod(
        need=Need(AccessRole.DEPLOY, "removing a backup"), check_client=_check_kept
    ),
    backups.STAGE: _RESTORING,
    backups.PUT: _RESTORING,
    backups.DISCARD: _RESTORING,
}
