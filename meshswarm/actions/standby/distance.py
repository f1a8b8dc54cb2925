"""Say what a far standby costs each commit."""

from collections.abc import Sequence

from meshswarm.actions.events import Tell, note
from meshswarm.actions.standby.takeovers import ask_nodes
from meshswarm.client import Client
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.network.trial import ROUND_TRIPS
from meshswarm.reports.explain.group_words import short_title
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

FAR_MS = 1.0
"""From this round trip on, the network costs a commit about as much as a fast disk does."""

ANSWER_S = 1.5
"""How long a plan waits for the measurement."""


async def tell_of_far_standbys(client: Client, view: View, stack: str, tell: Tell) -> None:
    """Name the stack's groups whose commits wait for a far standby. `view` is after the deploy.

    A node that cannot measure, as one of an earlier release, gives no note.
    """
    rows = _synchronous_groups(view, stack)
    primaries = {row.primary for row in rows} & view.nodes.keys()
    standbys = sorted({standby.node_id for row in rows for standby in row.standbys})
    asked = (view.nodes[node_id] for node_id in primaries)
    trips, _ = await ask_nodes(client, asked, ROUND_TRIPS, dict[NodeId, float], ANSWER_S, standbys)
    for row in rows:
        measured = trips.get(row.primary, {})
        trip_ms, far = max((measured.get(copy.node_id, 0), copy.node_id) for copy in row.standbys)
        if trip_ms >= FAR_MS:
            cost = f"{trip_ms:.0f} ms" if trip_ms >= 10 else f"{trip_ms:.1f} ms"
            way = f"from {name_of(view, row.primary)} to its standby on {name_of(view, far)}"
            tell(note(f"each commit to {short_title(row)} waits {cost} for one round trip {way}"))


def _synchronous_groups(view: View, stack: str) -> Sequence[VolumeGroup]:
    names = {service.spec.name for service in view.services_of(stack)}
    own = (row for row in sorted_groups(view) if not names.isdisjoint(row.services))
    return [row for row in own if row.standbys and not row.is_unconverted]
