"""Say how the volumes of services that must share a node differ from one volume group."""

from collections.abc import Iterator

from meshswarm.control.standby.wanted import Wanted, Wishes, has_own_snapshots, volume_groups_with
from meshswarm.formats.wording import listed
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def divisions(view: View, unit: Wanted, wishes: Wishes) -> Iterator[tuple[str, str, bool]]:
    """Yield a volume, a sentence about it, and whether that describes a problem."""
    who, rows = (
        listed([member.name for member in unit.members], most=3),
        volume_groups_with(view, unit),
    )
    if bare := sorted(unit.names & wishes.plain):
        text = f"{who} must share a node, but {bare[0]} cannot follow a takeover"
        yield bare[0], f"{text}: give its service `standby: true`", True
    for row in rows[1:]:
        where, is_apart = name_of(view, rows[0].primary), row.primary != rows[0].primary
        text = f"{row.title} follows {rows[0].title}{f' to {where}' * is_apart}, since {who} must"
        if unit.policy.streams:
            why = "PostgreSQL is copied separately"
        elif has_own_snapshots(row):
            why = f"they are copied separately while {row.title} has snapshots"
        elif any(group is unit for group in wishes.groups):
            why = f"they become one volume group once {where} has both, a standby and disk space"
        else:
            why = "their next release or restart makes them one volume group"
        yield row.main_volume, f"{text} share a node; {why}", is_apart
