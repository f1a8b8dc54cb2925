"""Plan how the data of the old nodes comes back into a restored cluster.

Only data that is still bound to an old node is planned, so a repetition overwrites nothing.
"""

from collections.abc import Iterator, Sequence
from shlex import quote

from attrs import Factory, frozen

from meshswarm.control.volumes.homes import forget_command
from meshswarm.errors import Conflict, NotFound
from meshswarm.features.backup.decide import restores
from meshswarm.formats.wording import listed, size
from meshswarm.model.backup import PartKind, Restore
from meshswarm.model.node import Node
from meshswarm.store.lookups.backups import Data, data_in, newest_first, newest_with, part_for
from meshswarm.store.lookups.images import irreplaceable
from meshswarm.store.lookups.restored import awaits_restore, former_name, old_nodes
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import View


@frozen
class Rebuild:
    """The work that is left."""

    restores: list[Restore] = Factory(list)
    empties: list[ForgetVolumes] = Factory(list)
    """The commands that let excluded data start empty."""
    obstacles: list[str] = Factory(list)
    """The data that services wait for until a user acts, each with the command that helps."""
    warnings: list[str] = Factory(list)
    """The data that does not come back, and that no service waits for."""


def plan_rebuild(view: View, backup: str, *, accepts_sizes: bool = False) -> Rebuild:
    """Return the work that is left in a cluster which began with the state of this backup."""
    plan = Rebuild(warnings=list(_never_restored(view)))
    for part in view.backups[backup].parts if backup in view.backups else ():
        if part.kind is PartKind.IMAGES and part.failure:
            way = "`meshswarm image ls` shows those that you must push or build again"
            plan.warnings.append(f"the backup {backup} lacks images ({part.failure}); {way}")
    groups = restores.groups_of(view, _stranded(view))
    for group in sorted(groups, key=lambda group: not _services(group)):
        node_id, names = group[0].node_id, tuple(data.name for data in group)
        assert node_id is not None, "stranded data has a node"
        wanted = [data for data in group if not data.is_excluded]
        if not _services(wanted) and newest_with(view, wanted) is None:
            plan.empties.append(ForgetVolumes(node_id=node_id, names=names, force=True))
            continue
        said = plan.obstacles if _services(group) else plan.warnings
        title = listed(_services(group) or names, most=3)
        doubts = (_doubt(view, data, backup, accepts_sizes) for data in wanted if data.services)
        if found := [f"{title}: {doubt}" for doubt in doubts if doubt]:
            said.extend(found)
            continue
        try:
            plan.restores.append(restores.plan_restore(view, group, planned=plan.restores))
        except (Conflict, NotFound) as error:
            reasons = f" ({listed(error.details, '; ', most=3)})" if error.details else ""
            said.append(f"{title}: {error.message}{reasons}; {error.hint or 'meshswarm volume ls'}")
    return plan


def _stranded(view: View) -> list[Data]:
    old = (data for data in data_in(view) if awaits_restore(view, data.node_id))
    return [data for data in old if restores.is_stranded(view, data)]


def _services(group: Sequence[Data]) -> list[str]:
    return sorted({name for data in group for name in data.services})


def _doubt(view: View, data: Data, backup: str, accepts_sizes: bool) -> str:
    """Return why a user must choose what becomes of the data; "" if the backup has it whole."""
    saved = {row.id: part for row in newest_first(view) if (part := part_for(row, data))}
    if not saved:
        forget = forget_command(view, [data.name], filter(None, [data.node_id]))
        force = " --force" if data.name in groups_by_volume(view) else ""
        return f"no backup has {data.name}; to start it empty: {forget}{force}"
    good = next((key for key, part in saved.items() if not part.has_shrunk), None)
    command = f"meshswarm backup restore {quote(data.services[0])} --at {good or max(saved)}"
    if backup not in saved:
        return f"the backup {backup} lacks {data.name}; to take an earlier one: {command}"
    if saved[backup].has_shrunk and good and not accepts_sizes:
        left = f"only {size(saved[backup].size_bytes)} left of {data.name}"
        return f"the backup {backup} has {left}; to take the last one before that: {command}"
    return ""


def _never_restored(view: View) -> Iterator[str]:
    for saved in (
        part
        for row in newest_first(view)[:1]
        for part in row.parts
        if part.target and part.size_bytes
    ):
        service = saved.slots[0].rpartition(".")[0]
        yield (
            f"the unnamed volume of {service} at {saved.target} starts empty; for its data, "
            f"mount a named volume there, and run: meshswarm backup restore {quote(service)}"
        )
    for data in (data for data in data_in(view) if data.services and not data.is_excluded):
        if data.node_id is None:
            said = f"{data.name} is on shared storage, which is left as it is"
        elif awaits_restore(view, data.node_id) and not restores.is_stranded(view, data):
            said = f"{data.name} of {data.node} belongs to a global service, which starts empty"
        else:
            continue
        part = next(filter(None, (part_for(row, data) for row in newest_first(view))), None)
        way = part and f"for its files: restic restore {part.snapshot[:8]} --target FOLDER"
        yield f"{said}; {way or 'no backup has it'}"


def missing_images(view: View) -> Restore | None:
    """Return the restore of the newest saved images, unless a present node has fetched them."""
    for row in view.restores.values():
        is_back = not (row.is_drill or row.failure or is_lost(view, row.node_id))
        if is_back and any(part.kind is PartKind.IMAGES for part in row.parts):
            return None
    rows = newest_first(view) if irreplaceable(view) else ()
    return next(filter(None, (restores.plan_images(view, row) for row in rows)), None)


def needless_nodes(view: View) -> list[Node]:
    """Return the old nodes that have neither data to restore nor labels to pass on."""
    needed = {data.node_id for data in _stranded(view)}
    return [
        node
        for node in old_nodes(view)
        if node.id not in needed and (not node.labels or view.node_named(former_name(node)))
    ]
