"""Read `standby` of a stack, and `standby` and `max_loss` of a service."""

from collections.abc import Iterator

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.notation import Rows, yes
from meshswarm.compose.attributes.value_types import duration, flag, whole
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.volume_group import MAX_COPIES, StandbyPolicy

POSTGRES = "postgres"

MIN_LOSS_S = 5.0
"""The smallest `max_loss`. A snapshot lacks a few seconds, so with less none would take over."""


def _copies(cursor: Cursor) -> int | str:
    """Read `postgres`, or the number of copies: true is 1, and false is 0."""
    if cursor.scalar() == POSTGRES:
        return POSTGRES
    try:
        return int(flag(cursor))
    except Unfit:
        if not str(cursor.scalar()).lstrip("-").isdecimal():
            most = f"a number of copies up to {MAX_COPIES}"
            raise Unfit(f"must be true, false, {POSTGRES} or {most}") from None
    return int(whole(0, MAX_COPIES, outside=Unfit)(cursor))


def _max_loss(cursor: Cursor) -> float:
    if (seconds := duration(cursor)) < MIN_LOSS_S:
        raise Unfit(
            f"must be at least {MIN_LOSS_S:g}s, because a copy that is not in sync lacks that much"
        )
    return seconds


def _is_auto(cursor: Cursor) -> bool:
    try:
        return cursor.scalar() == "auto" or flag(cursor)
    except Unfit:
        raise Unfit("must be auto or false; a service has `volumes: {standby: ...}`") from None


OF_STACK = yes(
    "x-meshswarm.standby",
    _is_auto,
    "`auto`: all data of the stack is mirrored to a standby, so that no synced write is lost. "
    "`false`: the cluster's default does not apply",
)

ATTRIBUTES: Rows = (
    yes(
        "volumes.standby",
        _copies,
        f"true, or a number up to {MAX_COPIES}: other nodes mirror the named volumes, and take "
        "over with every synced write when the node is lost. With `postgres`, PostgreSQL makes the "
        "copy itself. `false` exempts the service from its stack's `standby: auto`",
    ),
    yes(
        "volumes.max_loss",
        _max_loss,
        "A copy that is not in sync takes over by itself if it lacks at most this time of writes. "
        "By default it waits for `volume takeover`",
    ),
)


def exempt_in(root: Section) -> Iterator[str]:
    """Yield the keys of the services and jobs that say `standby: false`."""
    for key, section in {**root.get("services", {}), **root.get("jobs", {})}.items():
        volumes = (own := section.get("x-meshswarm")) and own.get("volumes")
        if volumes and volumes.get("standby") == 0:
            yield key


def standby_of(volumes: Section | None) -> StandbyPolicy | None:
    """Return the request in `x-meshswarm.volumes`; None if the service asks for no copies."""
    if volumes is None:
        return None
    if "max_loss" in volumes.places and "standby" not in volumes.places:
        volumes.at("max_loss").fault("has no effect without copies; add `standby: true`")
    if not (copies := volumes.get("standby")):
        return None
    if copies == POSTGRES:
        if "max_loss" in volumes.places:
            volumes.at("max_loss").fault("has no effect, since `standby: postgres` allows no loss")
        return StandbyPolicy(streams=True)
    if (loss_s := volumes.get("max_loss")) is None:
        return StandbyPolicy(copies=copies)
    return StandbyPolicy(copies=copies, max_loss_s=loss_s, allows_loss=True)
