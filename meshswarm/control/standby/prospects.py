"""Say how a volume group gets off its primary, given the free capacity of its standbys."""

from datetime import UTC, datetime
from itertools import takewhile

from meshswarm.control.standby.capacity import lack_everywhere, lack_of_capacity
from meshswarm.formats.text_codes import FAILBACK
from meshswarm.model.backup import REPLACED_DAYS
from meshswarm.model.standby import Switch, VolumeGroup
from meshswarm.store.lookups.standby import can_start_groups
from meshswarm.store.lookups.standby_prospects import (
    Prospect,
    prospect_if_capacity,
    prospect_of_data,
    whole_copies,
)
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def prospect_of(view: View, row: VolumeGroup) -> Prospect:
    """Return how the volume group gets another primary, if its own is down or being emptied."""
    if lost := last_retained(view, row):
        text = f"{prospect_of_data(view, row).text}, but {lost.source_name} has retained its data"
        command = f"meshswarm volume takeover {row.main_volume} --back"
        lead = "to use that"
        if row.primary in view.nodes:
            lead = f"start {name_of(view, row.primary)} and nothing is lost, or use that data"
        return Prospect(f"{text}, which lacks {writes_since(lost)}", command, lead)
    return without_capacity(view, row) or prospect_if_capacity(view, row)


def last_retained(view: View, row: VolumeGroup) -> Switch | None:
    """Return the last takeover whose source is back with its data, if the present primary is lost
    and no node that is up has a copy."""
    if not all(is_lost(view, node_id) for node_id in (row.primary, *whole_copies(view, row))):
        return None
    since_ms = view.clock_ms - REPLACED_DAYS * 86_400_000
    kept = takewhile(
        lambda switch: switch.cause != FAILBACK and switch.at_ms > since_ms, row.history[::-1]
    )
    return next(
        (switch for switch in kept if switch.is_measured and can_start_groups(view, switch.source)),
        None,
    )


def writes_since(lost: Switch) -> str:
    """Return the writes that the source of this takeover lacks."""
    at = datetime.fromtimestamp(lost.at_ms // 1_000, UTC)
    return f"all writes since the takeover at {at:%F %T} UTC"


def without_capacity(view: View, row: VolumeGroup) -> Prospect | None:
    """Return what helps if the group waits because its tasks fit on no standby; else None."""
    copies = (
        whole_copies(view, row) if row.takeover else [standby.node_id for standby in row.standbys]
    )
    nodes = sorted(copy for copy in copies if can_start_groups(view, copy))
    if row.takeover and row.stream.sync in nodes:
        # Only this copy has all commits, and it cannot pass them on unless PostgreSQL runs there.
        nodes = [row.stream.sync]
    lack = lack_everywhere(lack_of_capacity(view, row, node) for node in nodes)
    if not lack or (row.takeover and row.takeover.is_accepted):
        return None
    text = f"its standby cannot start the tasks, since {lack}"
    return Prospect(text, f"meshswarm node ps {name_of(view, nodes[0])}", "see")
