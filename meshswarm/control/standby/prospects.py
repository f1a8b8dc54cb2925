"""Say how a volume set gets off its owner, given the room that its standbys have for its tasks."""

from meshswarm.control.services.fallback_spec import fallback_spec, needs_more
from meshswarm.control.standby.room import lack_everywhere, moving_with
from meshswarm.model.service import Service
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
    lack = lack_everywhere(view, row, nodes)
    if not lack or (row.takeover and row.takeover.is_accepted):
        return None
    text = f"its standby cannot start the tasks, since {lack}"
    services = moving_with(view, row)
    if row.is_lost:  # a rollback does not help those that fall back by themselves
        services = [one for one in services if fallback_spec(view, one) == one.spec.task]
    if grown := [one.spec for one in services if _has_grown(view, one)]:
        what = f"-p {grown[0].stack}" if grown[1:] and grown[0].stack else grown[0].name
        text += "; make room there, or undo the release"
        return Prospect(text, f"meshswarm rollback {what}")
    return Prospect(f"{text}; see", f"meshswarm node ps {name_of(view, nodes[0])}")


def _has_grown(view: View, service: Service) -> bool:
    """Return whether a release needs more room than a task that it has not replaced yet."""
    olds = (view.spec_of(one).task for one in view.tasks_of(service.id) if one.is_live)
    return any(needs_more(service.spec.task, old) for old in olds)
