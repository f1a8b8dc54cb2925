"""List what is known of popular images, and recognise them by their names or their data paths."""

import re
from collections.abc import Iterable

from attrs import frozen

from meshswarm.model.host_data import is_within
from meshswarm.model.service import TaskSpec

POSTGRES = "PostgreSQL"


@frozen
class Buffering:
    """A setting with which a program confirms writes that are only in its own memory.

    Writes in the kernel's cache do not count, since a snapshot includes them.
    """

    setting: str
    """A pattern for its name in a command, a variable or a configuration file."""
    risky: str
    """A pattern for the values that delay writes. The empty value stands for the default."""
    effect: str
    help: str


@frozen
class Program:
    """A program that keeps data."""

    name: str
    images: str
    """A pattern for the end of its images' names."""
    database_path: str = ""
    """Where it keeps its files, if it is a database whose files must be copied at one moment."""
    buffering: Buffering | None = None


_RARELY, _LATE = "saves only every few minutes", "confirms commits up to 1 s before it writes them"
_LOG = "add `--appendonly yes` to"
_KEEP = " (to keep its data, first run `config set appendonly yes` in it)"
"""Without a log, a Redis that is started with that option ignores its dump."""

PROGRAMS = (
    Program(
        POSTGRES,
        "postgres(ql)?|postgis|pgvector|timescaledb(-ha)?",
        "/var/lib/postgresql",
        Buffering("synchronous.commit", "off|false|no|0", _LATE, "set `synchronous_commit=on`"),
    ),
    Program(
        "MariaDB or MySQL",
        "mariadb|mysql|percona(-server)?",
        "/var/lib/mysql",
        Buffering("flush.log.at.trx.commit", "0", _LATE, "set `innodb_flush_log_at_trx_commit=1`"),
    ),
    Program("MongoDB", "mongo(db)?", "/data/configdb"),
    Program(
        "Bitnami's Redis or Valkey",
        "bitnami(legacy)?/(redis|valkey)",
        buffering=Buffering("aof_enabled", "no", _RARELY, "set its `AOF_ENABLED` variable to yes"),
    ),
    Program(
        "Redis Stack",
        "redis-stack(-server)?",
        buffering=Buffering("appendonly", "no|", _RARELY, f"{_LOG} REDIS_ARGS{_KEEP}"),
    ),
    Program(
        "Redis or Valkey",
        "redis|valkey|keydb",
        buffering=Buffering("appendonly", "no|", _RARELY, f"{_LOG} its command{_KEEP}"),
    ),
    Program(
        "Dragonfly",
        "dragonfly",
        buffering=Buffering("snapshot_cron", ".*", "saves only snapshots", "use Valkey for queues"),
    ),
    Program(
        "Mosquitto",
        "eclipse-mosquitto",
        buffering=Buffering(
            "autosave_interval", "[0-9]{2,}|0|", _RARELY, "set `autosave_interval 1`"
        ),
    ),
)


def program_of(task: TaskSpec) -> Program | None:
    """Return the known program that the task runs, if any."""
    image = re.sub(r":[^/]*$", "", (task.image or "").partition("@")[0])
    written = [one.target for one in task.mounts if not one.read_only]
    for one in PROGRAMS:
        has_path = one.database_path and any(is_within(x, one.database_path) for x in written)
        if has_path or re.fullmatch(f"(.*/)?({one.images})", image):
            return one
    return None


def database_of(task: TaskSpec) -> str:
    """Return the name of the database that the task runs; "" if it runs none that is known."""
    program = program_of(task)
    return program.name if program and program.database_path else ""


def buffering_of(task: TaskSpec, files: Iterable[str] = ()) -> Buffering | None:
    """Return how the task delays writes, if it does. `files` has the texts of its configs."""
    program = program_of(task)
    if program is None or (rule := program.buffering) is None:
        return None
    lines = [x for text in files for x in text.splitlines() if not x.lstrip().startswith("#")]
    lines += (f"{key}={value}" for key, value in task.environment.items())
    lines.append(" ".join((*(task.entrypoint or ()), *(task.command or ()))))
    values = re.findall(rf"{rule.setting}[ \t=\"']+(\w+)", "\n".join(lines).lower())
    return rule if re.fullmatch(rule.risky, values[-1] if values else "") else None
