"""Recognise the usual databases by their images, or by the paths at which they keep their data."""

import re

from meshswarm.model.host_data import is_within
from meshswarm.model.service import TaskSpec

POSTGRES = "PostgreSQL"

_KNOWN = {
    POSTGRES: ("postgres(ql)?|postgis|pgvector|timescaledb(-ha)?", "/var/lib/postgresql"),
    "MariaDB or MySQL": ("mariadb|mysql|percona(-server)?", "/var/lib/mysql"),
    "MongoDB": ("mongo(db)?", "/data/configdb"),
}


def database_of(task: TaskSpec) -> str:
    """Return the name of the database that the task runs; "" if it runs none that is known."""
    image = (task.image or "").partition("@")[0].rpartition("/")[2].partition(":")[0]
    written = [one.target for one in task.mounts if not one.read_only]
    for name, (images, folder) in _KNOWN.items():
        if re.fullmatch(images, image) or any(is_within(one, folder) for one in written):
            return name
    return ""
