"""Measure the disk of a directory, as a program of its own: `python -m ... DIRECTORY WRITES`.

A process that waits for a broken disk cannot be ended. So `gather_host` starts this program and
leaves it behind if it gives no answer. It prints JSON with the attributes of `DiskFacts`.
"""

import json
import os
import sys
import tempfile
import time
from pathlib import Path

WRITE_BYTES = 4_096
"""About the size of a small group of log entries."""

LONGEST_S = 2.0
"""No further write begins after this time."""

IN_MEMORY = ("tmpfs", "ramfs")


def measure(directory: Path, writes: int) -> dict[str, object]:
    """Return the facts about the disk of a directory. With `writes`, measure that many synced
    writes to a file without a name, if the directory exists and can be written."""
    place = directory
    while not place.exists() and place != place.parent:
        place = place.parent
    exists = place == directory
    facts: dict[str, object] = {"exists": exists}
    try:
        disk = os.statvfs(place)
        facts["free_bytes"] = disk.f_bavail * disk.f_frsize
        facts["free_files"] = disk.f_favail if disk.f_files else None
        facts["is_in_memory"] = file_system_of(place, Path("/proc/self/mountinfo")) in IN_MEMORY
        if exists and writes and os.access(directory, os.W_OK):
            facts["sync_ms"] = _sync_ms(directory, writes)
    except OSError as error:
        facts["problem"] = f"the disk cannot be used: {error.strerror}"
    return facts


def _sync_ms(directory: Path, writes: int) -> list[float]:
    """Return the times of small synced writes."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        began = time.monotonic()
        while len(times) < writes and time.monotonic() < began + LONGEST_S:
            before = time.monotonic()
            file.write(b"\0" * WRITE_BYTES)
            os.fdatasync(file.fileno())
            times.append(1_000 * (time.monotonic() - before))
    return times


def file_system_of(place: Path, mounts: Path) -> str:
    """Return the type of the file system on which this path is, such as `ext4` (proc(5))."""
    found, kind = "", ""
    for line in mounts.read_text(errors="replace").splitlines():
        before, _, after = line.partition(" - ")
        point = before.split(" ")[4].replace("\\040", " ")
        if place.resolve().is_relative_to(point) and len(point) >= len(found):
            found, kind = point, after.split(" ")[0]
    return kind


if __name__ == "__main__":
    print(json.dumps(measure(Path(sys.argv[1]), int(sys.argv[2]))))
