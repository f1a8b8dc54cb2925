"""Keep tasks from starting on volumes that are being moved, restored or backed up."""

from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.volume_transfer import TransferKind, VolumeTransfer
from meshswarm.store.commands import Simple
from meshswarm.store.lookups.volume_transfers import mounted_on, name_of, title_of, unfinished
from meshswarm.store.topics.volume_groups import SwitchPrimary
from meshswarm.store.topics.volumes import AdvanceTransfer
from meshswarm.store.view import View

UNLOCKED: frozenset[NodeId] = frozenset()


def locked_nodes(view: View, spec: TaskSpec, service: str, slot: int) -> frozenset[NodeId]:
    """Return the nodes on which the slot's task may not start now."""
    if not view.volume_transfers or not spec.mounts:
        return UNLOCKED
    rows = unfinished(view)
    return frozenset(
        node_id for row in rows for node_id in _locked_by(view, row, spec, service, slot)
    )


def _locked_by(
    view: View, row: VolumeTransfer, spec: TaskSpec, service: str, slot: int
) -> list[NodeId]:
    return [
        node_id
        for node_id in (row.source, row.target, row.replaces)
        if node_id is not None
        and row.locks(node_id)
        and mounted_on(view, node_id, spec, service, str(slot or node_id)) & set(row.names)
    ]


def decides_place_of_data(command: Simple) -> bool:
    """Return whether the command must be committed before tasks and standbys can be placed.

    The store refuses such a command if the takeover or the transfer's phase has ended meanwhile.
    It still carries out the rest of the batch, which would then start tasks without their data.
    """
    gives_up_transfer = isinstance(command, AdvanceTransfer) and bool(command.failure)
    return gives_up_transfer or isinstance(command, SwitchPrimary)


def tell_transfers(view: View, service: Service, slots: list[int]) -> list[str]:
    """Return a sentence for each transfer that keeps one of these slots off a node."""
    spec = service.spec
    return [
        f"{title_of(view, row)}: {state_of(view, row)}"
        for row in unfinished(view)
        if any(_locked_by(view, row, spec.task, spec.name, slot) for slot in slots)
    ]


def state_of(view: View, row: VolumeTransfer) -> str:
    """Return the transfer's phase in words, with what holds it up."""
    source, target = name_of(view, row.source), name_of(view, row.target)
    total = f" of about {size(row.total_bytes)}" if row.total_bytes > row.copied_bytes else ""
    images = f", and getting the images on {target}" if row.kind is TransferKind.MOVE else ""
    words = {
        "checking": f"checking the volumes{images}",
        "stopping": f"stopping the tasks on {source}",
        "copying": f"copying, {size(row.copied_bytes)}{total}" if row.copied_bytes else "copying",
        "cleaning": f"the data is in place; {source} has yet to remove the other copy",
        "undoing": f"{row.message}; {target} has yet to remove what it has received",
        "done": f"done; {row.message}" if row.message else "done",
        "failed": row.message,
    }[row.phase.value]
    return f"{words} (to be tried again: {row.obstacle})" if row.obstacle else words
