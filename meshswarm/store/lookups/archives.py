"""Find the cluster's PostgreSQL databases, and decide which of them have an archive of WAL."""

from collections import Counter
from collections.abc import Iterator

from attrs import evolve, frozen

from meshswarm.ids import NodeId
from meshswarm.model.backup import Backup, Part
from meshswarm.model.databases import POSTGRES, POSTGRES_HOME, database_of, startup_of
from meshswarm.model.host_data import is_within
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount
from meshswarm.model.wal import Archive, ArchivedVolume
from meshswarm.store.lookups.backups import data_name, excluded_by, is_disposable, newest_first
from meshswarm.store.lookups.disks import can_mean
from meshswarm.store.lookups.streams import is_archiving
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.versions import WITH_ARCHIVES, is_earlier, managers_know
from meshswarm.store.view import View

_HOMES = (POSTGRES_HOME, "/bitnami", "/home/postgres")
"""Where the official image, Bitnami's and those that are built on Spilo keep their data."""


@frozen(kw_only=True)
class Database:
    """A volume or path with the data of PostgreSQL."""

    volume: str
    node_id: NodeId
    is_used: bool = True
    """Whether it has a service. Without one, the WAL up to the removal is still sent."""
    archive: Archive
    row: ArchivedVolume | None = None
    """None for a streamed database, whose volume group has the archive."""
    obstacle: str = ""
    """Why it is not even tried to archive the database."""


def databases_in(view: View) -> list[Database]:
    """Return the databases that are not excluded from backups, while backups are on."""
    if not is_archiving(view):
        return []
    streamed = {
        name for row in view.volume_sets.values() if row.policy.streams for name in row.names
    }
    others = [found for found in _unstreamed(view) if found.volume not in streamed]
    counts = Counter(database.volume for database in others)
    shared = "several nodes have a volume of this name"
    return [
        *_streamed(view),
        *(evolve(x, obstacle=shared) if counts[x.volume] > 1 else x for x in others),
    ]


def archived(view: View) -> dict[str, Database]:
    """Return the databases whose WAL goes to the repository, by their volumes."""
    return {database.volume: database for database in databases_in(view) if not database.obstacle}


def _streamed(view: View) -> Iterator[Database]:
    for row in (group for group in sorted_groups(view) if group.policy.streams and group.names):
        service, archive = view.service_named(row.stream.service), row.stream.archive
        if not _is_excluded(service.spec, row.names[0]) if service else archive.line:
            yield Database(
                volume=row.names[0], node_id=row.primary, is_used=bool(service), archive=archive
            )


def _unstreamed(view: View) -> list[Database]:
    found: dict[tuple[str, NodeId], Database] = {}
    mounted: set[str] = set()
    for key, held in sorted(view.held_volumes.items()):
        service = view.service_named(held.service)
        if service is None or service.spec.mode.is_job or is_disposable(service.spec):
            continue
        spec = service.spec
        mount = _data_mount(spec.task)
        volume = data_name(mount, key) if mount and database_of(spec.task) == POSTGRES else ""
        mounted.add(volume)
        if (node_id := places_of(held).get(volume)) and not _is_excluded(spec, volume):
            database = _database(view, volume, node_id)
            obstacle = _obstacle(view, spec.task, database)
            found[volume, node_id] = evolve(database, obstacle=obstacle)
    for volume, row in sorted(view.archives.items()):
        if volume not in mounted and row.archive.line and (node_id := node_with(view, volume)):
            found[volume, node_id] = evolve(_database(view, volume, node_id), is_used=False)
    return list(found.values())


def _database(view: View, volume: str, node_id: NodeId) -> Database:
    row = view.archives.get(volume, ArchivedVolume(volume=volume))
    return Database(volume=volume, node_id=node_id, archive=row.archive, row=row)


def _data_mount(task: TaskSpec) -> Mount | None:
    """Return the mount that probably has `PGDATA`. Only the node sees the image's variables."""
    written = [mount for mount in task.mounts if not mount.read_only]
    places = (task.environment.get("PGDATA"), f"{POSTGRES_HOME}/data")
    for place in filter(None, places):
        if around := [mount for mount in written if is_within(place, mount.target)]:
            return max(around, key=lambda mount: len(mount.target))
    inside = (mount for mount in written for home in _HOMES if is_within(mount.target, home))
    return min(inside, key=lambda mount: len(mount.target), default=None)


def _is_excluded(spec: ServiceSpec, volume: str) -> bool:
    return any(can_mean(entry, volume) or is_within(volume, entry) for entry in excluded_by(spec))


def _obstacle(view: View, task: TaskSpec, database: Database) -> str:
    node = view.nodes.get(database.node_id)
    if startup_of(task) is None:
        return "its image does not start as the official one does"
    if "{{" in database.volume:
        return "the name of its volume depends on its node"
    if node is None:
        return f"{name_of(view, database.node_id)} has left the cluster"
    if is_earlier(node, WITH_ARCHIVES) or not managers_know(view, WITH_ARCHIVES):
        return "`meshswarm cluster upgrade` has not reached its node and all managers"
    return ""


def node_with(view: View, volume: str) -> NodeId | None:
    """Return a node of the cluster that has the volume; None if it was deleted."""
    places = (places_of(held).get(volume) for _, held in sorted(view.held_volumes.items()))
    return next((node_id for node_id in places if node_id and node_id in view.nodes), None)


def abandoned(view: View) -> list[ArchivedVolume]:
    """Return the rows of volumes that are no longer archived, or are streamed by now."""
    living = {volume for volume, database in archived(view).items() if database.row}
    return [row for volume, row in sorted(view.archives.items()) if volume not in living]


def lacks_base(view: View, database: Database) -> bool:
    """Return whether a backup must begin, since the newest one cannot use the database's WAL."""
    if not _needs_base(view, database):
        return False
    return database.row is None or not any(_is_blank(view, x) for x in databases_in(view))


def _needs_base(view: View, database: Database) -> bool:
    archive, volume = database.archive, database.volume
    runs = archive.line and not archive.failure and tasks_using(view, database.node_id, [volume])
    newest = next((part.recovery for _, part in _saved(view, volume)), None)
    return bool(runs) and (newest is None or newest.line != archive.line)


def _saved(view: View, volume: str) -> Iterator[tuple[Backup, Part]]:
    rows = newest_first(view)
    return ((row, x) for row in rows for x in row.parts if x.name == volume and x.snapshot)


def _is_blank(view: View, database: Database) -> bool:
    """Return whether the volume has another database than its backups, and no restore has made it.

    Its user may be about to restore the newest backup, which must then not be of the empty one.
    """
    saved = ((row, x.recovery) for row, x in _saved(view, database.volume) if x.recovery)
    backup, base = next(saved, (None, None))
    if backup is None or base is None or not (database.row and database.archive.line):
        return False
    restores = (row for row in view.restores.values() if row.swaps and not row.failure)
    later = (row for row in restores if row.started_at_ms > backup.started_at_ms)
    is_restored = any(database.volume in row.names for row in later)
    return base.server.system != database.archive.system and not is_restored


def why_not_archived(view: View) -> dict[str, str]:
    """Return why each database without a usable archive can be restored only to its backups."""
    found = {}
    for database in databases_in(view):
        if why := database.obstacle or (database.row and database.row.obstacle):
            found[database.volume] = why
        elif _is_blank(view, database):
            found[database.volume] = "it has started empty, and needs a restore or `backup run`"
        elif _needs_base(view, database) and not lacks_base(view, database):
            found[database.volume] = (
                "it needs `backup run`, since another database has started empty"
            )
    return found
