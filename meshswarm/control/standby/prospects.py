"""Say how a volume set gets off its owner, given the room that its standbys have for its tasks."""

from meshswarm.control.standby.room import lack_everywhere, lack_of_room
from meshswarm.model.standby import VolumeSet
from meshswarm.store.lookups.standby import can_start_sets
from meshswarm.store.lookups.standby_prospects import Prospect, prospect_if_room, whole_copies
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def prospect_of(view: View, row: VolumeSet) -> Prospect:
    """Return how the set gets another owner, if its present one is down or has to be emptied."""
    return without_room(view, row) or prospect_if_room(view, row)


def without_room(view: View, row: VolumeSet) -> Prospect | None:
    """Return what helps if the set waits because its tasks fit on no standby; else None."""
    copies = whole_copies(view, row) if row.takeover else [one.node_id for one in row.standbys]
    nodes = sorted(one for one in copies if can_start_sets(view, one))
    if row.takeover and row.stream.sync in nodes:
        # Only this copy has all commits, and it cannot pass them on unless PostgreSQL runs there.
        nodes = [row.stream.sync]
    lack = lack_everywhere(lack_of_room(view, row, one) for one in nodes)
    if not lack or (row.takeover and row.takeover.is_accepted):
        return None
    text = f"its standby cannot start the tasks, since {lack}"
    return Prospect(text, f"meshswarm node ps {name_of(view, nodes[0])}", "see")
