"""The map of hosts: a column for each host, and a tile for each task."""

from collections.abc import Sequence
from itertools import groupby

from attrs import frozen

from meshswarm.api.dashboard.models.hosts import (
    Host,
    about_hosts,
    hosts_of,
    worst_first,
)
from meshswarm.api.dashboard.models.services import Tile
from meshswarm.api.dashboard.models.survey import Scene
from meshswarm.api.dashboard.models.words import Sentence, counted
from meshswarm.reports.wording import Tone

MAX_SPARSE_HOSTS = 12
MAX_SPARSE_TILES = 40
"""With more hosts, or more tasks on one host, tiles become small cells without names."""

MAX_HOSTS = 240
"""The hosts that are drawn, those in trouble or in the search first."""

MAX_CELLS = 4_000
"""The tasks that are drawn. Each host gets an equal part, and counts its other tasks."""

GROUP_LABELS = ("site", "region", "zone", "rack")
"""A dense map is grouped by the first of these labels that any host has."""


@frozen(kw_only=True)
class Column:
    """One host of the map."""

    host: Host
    tiles: Sequence[tuple[Tile, bool]]
    """The tiles that are drawn, each with whether the search finds it."""
    failing: int


@frozen(kw_only=True)
class HostMap:
    """The content of the page of all hosts."""

    says: Sequence[Sentence]
    is_dense: bool
    groups: Sequence[tuple[str, Sequence[Column]]]
    more: int
    """The number of hosts that are not drawn."""


def host_map(scene: Scene, search: str = "") -> HostMap:
    """Return the map. `search` is a part of the name of a host or a service."""
    hosts, text = hosts_of(scene), search.strip().lower()
    is_dense = len(hosts) > MAX_SPARSE_HOSTS or any(len(h.tiles) > MAX_SPARSE_TILES for h in hosts)

    def finds(host: Host, tile: Tile) -> bool:
        return text in host.node.name.lower() or text in tile.task.service_name.lower()

    def urgency(host: Host) -> tuple[bool, int, bool]:
        is_found = text in host.node.name.lower() or any(finds(host, tile) for tile in host.tiles)
        return not is_found, worst_first(host), all(tile.tone is Tone.OK for tile in host.tiles)

    def column(host: Host) -> Column:
        tiles = [(tile, finds(host, tile)) for tile in host.tiles]
        if len(tiles) > most:
            tiles = sorted(tiles, key=lambda tile: (not tile[1], tile[0].tone is Tone.OK))[:most]
        failing = sum(tile.tone is Tone.WARN for tile in host.tiles)
        return Column(host=host, tiles=tiles, failing=failing)

    drawn = sorted(hosts, key=urgency)[:MAX_HOSTS] if len(hosts) > MAX_HOSTS else hosts
    most = MAX_CELLS // max(1, len(drawn))
    labels = (key for key in GROUP_LABELS if any(key in host.node.labels for host in hosts))
    label = next(labels, None) if is_dense else None

    def group(host: Host) -> str:
        return host.node.labels.get(label, f"No {label}") if label else "Tasks"

    drawn = sorted(drawn, key=lambda host: (group(host), host.node.name))
    return HostMap(
        says=_says(scene, hosts),
        is_dense=is_dense,
        groups=[(name, [column(host) for host in some]) for name, some in groupby(drawn, group)],
        more=len(hosts) - len(drawn),
    )


def _says(scene: Scene, hosts: Sequence[Host]) -> list[Sentence]:
    if found := about_hosts(hosts, scene.quorum):
        return found
    if not hosts:
        return [Sentence(Tone.OFF, ("No node has reported yet.",))]
    tiles = [tile for host in hosts for tile in host.tiles]
    failing = sum(tile.tone is Tone.WARN for tile in tiles)
    lead = "The node is up." if len(hosts) == 1 else f"All {len(hosts):,} nodes are up."
    rest = f"{'It has' if len(hosts) == 1 else 'They have'} {counted(len(tiles), 'task')}"
    trouble = f", and {counted(failing, 'is', 'are')} in trouble." if failing else "."
    return [Sentence(Tone.OK, (lead,), rest + trouble)]
