"""The meanings of the keys that `meshswarm backup` prints with `-o json`."""

from meshswarm.cli.backup import rows
from tools.references.source import keys_of

_SIZES = {"size_bytes": "Size of the saved data", "added_bytes": "How much of that was new"}

SECTIONS = (
    (
        "Backup in the repository",
        "`backup ls` and `backup run`",
        keys_of(rows.backup_row),
        {
            **_SIZES,
            "name": "The name that `--at` takes; for a backup, the time of its start",
            "started_at": "When the backup started",
            "ended_at": "When it ended; null while it runs",
            "state": "`running`, `whole`, `partial` or `failed`",
            "message": "The first failures and warnings",
            "parts": "Its parts",
        },
    ),
    (
        "Copy",
        "`backup ls`, together with the keys of a backup",
        keys_of(rows.copy_row),
        {
            "kind": "`backup`, `snapshot`, `replaced` or `file`",
            "place": "`repository`, or the node that has it",
            "reason": "Why it exists",
            "expires_at": "When a node on release 0.6 deletes replaced data; otherwise null",
        },
    ),
    (
        "Part of a backup",
        "`parts` of `backup ls`",
        keys_of(rows.part_row),
        {
            **_SIZES,
            "kind": "`data`, `images` or `state`",
            "name": "The volume or path, or else the kind",
            "node": "The node that had the data",
            "snapshot": "The id for plain `restic`; null if the part has failed",
            "shrunk": "Whether the data has lost most of its size",
            "changed_while_read": "Whether its files may not fit together",
            "failure": "Why the part is missing",
        },
    ),
    (
        "Restore or drill",
        "`backup restore` and `backup drill`",
        keys_of(rows.restore_row),
        {
            "name": "The services or the data",
            "backup": "The backup that is read",
            "node": "The node that gets the data",
            "state": "`running`, `done` or `failed`",
            "message": "The present step, or the result",
            "ended_at": "When it ended",
        },
    ),
    (
        "Status of backups",
        "`backup status`, `enable`, `disable` and `resume`",
        keys_of(rows.status_document),
        {
            "repository": "Its address, without a password",
            "state": "`enabled`, `disabled`, or `held` in a restored cluster",
            "schedule": "The cron expression of backups",
            "drill_schedule": "The cron expression of drills",
            "timezone": "The time zone of both",
            "keep": "The numbers for `last`, `daily`, `weekly` and `monthly`; null if all stay",
            "next_backup_at": "When the next backup is due",
            "next_drill_at": "When the next drill is due",
            "last_backup": "The newest backup",
            "drills": "The drills of the last round",
            "restores": "The recent restores",
            "opened": "The copies that are open, each like a restore",
            "unsaved": "Volumes and paths that no backup has",
            "excluded": "Volumes and paths that a service excludes",
            "troubles": "A sentence for each failed or old backup, and each failed drill",
        },
    ),
)
