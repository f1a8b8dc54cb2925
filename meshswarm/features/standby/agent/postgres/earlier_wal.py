"""Give a new copy the WAL that the archive still lacks, so that a takeover leaves no gap.

`pg_basebackup` brings only the WAL from its own start on.
"""

from meshswarm.features.standby.agent.postgres.containers import VOLUME
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder, lsn_of, start_of
from meshswarm.model.postgres import Source
from meshswarm.model.standby import Archive

MOST_BYTES = 1 << 30
"""If more WAL is lacking, none is fetched: the database has no synchronous copy meanwhile."""

FOLDER = "earlier"
"""The folder in `pg_wal` in which the segments arrive."""

_FETCH = f"""
set -e
cd "$0/pg_wal"
mkdir {FOLDER}
: > "{FOLDER}/$1.partial"
pg_receivewal --directory={FOLDER} --endpos="$2" --no-loop --no-password --dbname="$3"
for one in {FOLDER}/????????????????????????; do
    name=$(basename "$one")
    [ -e "$name" ] || (: > "archive_status/$name.done"; mv "$one" .)
done
"""
"""`pg_receivewal` begins with the unfinished segment that it finds. The files `.done` keep a user's
own `archive_command` from saving a segment twice."""


def lacking(data: DataFolder, archive: Archive, source: Source) -> range:
    """Return the positions that neither the archive nor the new copy has. The call blocks."""
    if not archive.line or archive.system != source.server.system:
        return range(0)
    size = data.segment_bytes()
    # The former primary may have archived WAL that its standby never got.
    start = min(archive.position, dict(source.forks).get(archive.timeline, archive.position))
    return range(
        start, min(start_of(name, size) for name in data.names("pg_wal") if len(name) == 24)
    )


def command(data: DataFolder, archive: Archive, wanted: range, address: str) -> tuple[str, ...]:
    """Return the command that adds the segments with these positions. The call blocks."""
    high, low = divmod(wanted.start, 1 << 32)
    first = f"{archive.timeline:08X}{high:08X}{low // data.segment_bytes():08X}"
    return "sh", "-c", _FETCH, f"{VOLUME}/{data.folder}", first, lsn_of(wanted.stop), address
