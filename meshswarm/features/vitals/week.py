"""Keep a week of points in one file for each subject. All calls block.

A file is a ring with one record for each step. A record names its step, so old ones need no
deleting. Nothing is synced: a power cut may cost the last points.
"""

import math
import os
import struct
import time
from collections.abc import Iterable
from itertools import islice
from pathlib import Path

import attrs

from meshswarm.ids import digest_id
from meshswarm.model.vitals import STEP_MS, WEEK_MS, Point

MAX_SUBJECTS = 1_000
"""How many nodes and services have curves. The file of each has at most 48 kB."""

_RECORD = struct.Struct("<IH4f2?")
"""The number of the step and of its measurements, the sums of the four values, and two marks.
The sum of a value that was never measured in the step is NaN."""


def add_points(folder: Path, points: Iterable[tuple[str, Point]], now_ms: float = math.inf) -> None:
    """Add these points. Delete the files beyond the limit, and those that are a week old both at
    `now_ms` and by this host's clock."""
    folder.mkdir(exist_ok=True)
    for subject, point in islice(points, MAX_SUBJECTS):
        path = folder / digest_id("curve", subject)
        path.touch(0o600)
        with path.open("r+b") as file:
            _add(file.fileno(), point)
    now_s = min(now_ms / 1_000, time.time_ns() / 1e9)
    ages = sorted((now_s - path.stat().st_mtime, path) for path in folder.iterdir())
    for number, (age_s, path) in enumerate(ages):
        if number >= MAX_SUBJECTS or 1_000 * age_s > WEEK_MS:
            path.unlink()


def _add(descriptor: int, point: Point) -> None:
    step = point.at_ms // STEP_MS
    values = [1, *(math.nan if value is None else value for value in attrs.astuple(point)[1:])]
    place = step % (WEEK_MS // STEP_MS) * _RECORD.size
    known, *sums = _RECORD.unpack(
        os.pread(descriptor, _RECORD.size, place).ljust(_RECORD.size, b"\0")
    )
    if known == step and (number := sums[0]):
        values = [_sum(total, number, value) for total, value in zip(sums, values, strict=True)]
    os.pwrite(descriptor, _RECORD.pack(step, *values), place)


def _sum(total: float, number: int, value: float) -> float:
    """Add a value to the total of `number` others. Unknown values count as average."""
    if math.isnan(total):
        return value * (number + 1)
    return total + (total / number if math.isnan(value) else value)


def read_points(folder: Path, subject: str, now_ms: int) -> list[Point]:
    """Return the subject's points of the last week, the oldest first."""
    path, points = folder / digest_id("curve", subject), []
    data = path.read_bytes() if path.exists() else b""
    whole = data[: len(data) - len(data) % _RECORD.size]
    for step, number, *sums, has_release, has_takeover in sorted(_RECORD.iter_unpack(whole)):
        if number and 0 <= now_ms - step * STEP_MS < WEEK_MS:
            *uses, requests, errors = (total / number for total in sums)
            cores, memory = (None if math.isnan(use) else use for use in uses)
            points.append(
                Point(step * STEP_MS, cores, memory, requests, errors, has_release, has_takeover)
            )
    return points
