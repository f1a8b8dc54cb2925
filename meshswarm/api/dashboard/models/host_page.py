"""The pages of hosts: the map of all, and the page of one with its curves, tasks and facts."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from attrs import evolve, frozen

from meshswarm.api.dashboard.buttons import Button, node_button
from meshswarm.api.dashboard.models.hosts import (
    OVERLOAD,
    OVERLOADED,
    Host,
    HostList,
    about_hosts,
    about_quorum,
    about_unreached,
    fate_of_tasks,
    host_list,
    host_of,
    hosts_of,
    worst_first,
)
from meshswarm.api.dashboard.models.problems import about_folds
from meshswarm.api.dashboard.models.service_page import Fact, curves_of
from meshswarm.api.dashboard.models.services import Tile, short_image
from meshswarm.api.dashboard.models.survey import Scene, events_of
from meshswarm.api.dashboard.models.usage import Curve, Week, spark
from meshswarm.api.dashboard.models.words import (
    Sentence,
    as_sentence,
    counted,
    in_words,
    listed,
    service_link,
)
from meshswarm.control.nodes.kept_tasks import is_kept, why_node_stays
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.formats.wording import size
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.reports.event_history import Event
from meshswarm.reports.wording import Tone
from meshswarm.store.view import View

# --- the page of one host -------------------------------------------------------------------------

MAX_TASKS = 100
"""The tasks that are listed, those in trouble first."""


@frozen(kw_only=True)
class TaskRow:
    """A line in the list of a host's tasks."""

    tile: Tile
    image: str
    detail: str
    spark: str
    memory: str


@frozen(kw_only=True)
class HostPage:
    """The content of a host's page."""

    host: Host
    says: Sequence[Sentence]
    buttons: Sequence[Button]
    curves: Sequence[Curve]
    rows: Sequence[TaskRow]
    hosts: HostList
    facts: Sequence[Fact]
    events: Sequence[Event]
    week: Week | None = None


def host_page(scene: Scene, name: str) -> HostPage | None:
    """Return the page of the host with this name; None if there is no such host."""
    view = scene.survey.view
    node = view.node_named(name)
    if node is None:
        return None
    host, stats = host_of(scene, node), scene.usage.last.get(node.id)
    shown = sorted(host.tiles, key=lambda tile: (tile.tone is Tone.OK, tile.has_moved))
    series = scene.usage.nodes.get(node.id, ())
    return HostPage(
        host=host,
        says=about_quorum(scene.quorum) or [*_says(scene, host)],
        buttons=[*_buttons(view, node)],
        curves=curves_of(series, *((stats.cpus, stats.memory_bytes) if stats else (0, 0))),
        rows=[_row(scene, tile) for tile in shown[:MAX_TASKS]],
        hosts=host_list(hosts_of(scene)),
        facts=[fact for fact in _facts(scene, node) if any(fact.values)],
        events=events_of(view, (), [node]),
        week=scene.usage.weeks.get(f"node/{name}"),
    )


def _says(scene: Scene, host: Host) -> Iterator[Sentence]:
    node, view = host.node, scene.survey.view
    state = host.word or ("well, and leads" if host.role == "leader" else "well")
    rest = f"It has {counted(len(host.tiles), 'task')}." if host.tiles else "It has no tasks."
    rest = fate_of_tasks([host]) if host.is_down else OVERLOAD if state == OVERLOADED else rest
    calm = Sentence(host.tone, (f"{node.name} is {state}.",), rest)
    yield from about_folds(view, host.troubles, rest) or [calm]
    for note in why_node_stays(view, node.id) if node.availability is Availability.DRAIN else ():
        yield Sentence(Tone.OK, (), as_sentence(note, view.node_ids))
    live = (tile.task for tile in host.tiles if tile.task.is_live)
    if held := list(dict.fromkeys(task.service_name for task in live if held_by(view, task))):
        its = "its volumes are" if len(held) == 1 else "their volumes are"
        names = listed([service_link(name) for name in held])
        yield Sentence(Tone.OK, (*names, f" cannot run elsewhere: {its} only here."))


def _buttons(view: View, node: Node) -> Iterator[Button]:
    if node.availability is not Availability.ACTIVE:
        yield evolve(node_button("activate", "Activate: take tasks", node.name), is_advised=True)
    elif node.state is not NodeState.DOWN:
        yield node_button("pause", "Pause: nothing new", node.name)
    if node.availability is not Availability.DRAIN:
        drain = node_button("drain", "Drain: move all away", node.name)
        kept = in_words(
            sorted({x.service_name for x in view.tasks_on(node.id) if is_kept(view, x)})
        )
        yield evolve(drain, question=kept and f"{drain.asks} Data keeps {kept} on this node.")


def _row(scene: Scene, tile: Tile) -> TaskRow:
    task, view = tile.task, scene.survey.view
    use = scene.usage.tasks.get(task.id)
    notes = [task.status.message] if tile.tone in (Tone.WARN, Tone.MOVE) else []
    if task.is_live and held_by(view, task):
        notes.append("its volume is only here")
    notes += task.status.published if tile.tone is Tone.OK else ()
    return TaskRow(
        tile=tile,
        image=short_image(view.spec_of(task).task),
        detail="; ".join(filter(None, notes)),
        spark=spark(use),
        memory=size(use.memory_bytes) if use else "",
    )


def _facts(scene: Scene, node: Node) -> Iterator[Fact]:
    about, stats = node.description, scene.usage.last.get(node.id)
    yield Fact("Role", [node.role.value])
    yield Fact("Address", [node.address] if node.address else about.addresses[:1], is_code=True)
    yield Fact("Labels", [f"{key}={value}" for key, value in sorted(node.labels.items())], True)
    yield Fact("Disk", [f"{size(stats.free_bytes)} free"] if stats and stats.free_bytes else [])
    engine = about.engine_version and f"Docker {about.engine_version}"
    yield Fact("System", [", ".join(filter(None, (about.os, about.arch, engine)))])
    yield Fact("Version", [about.meshswarm_version])


# --- the map: a column for each host, and a tile for each task ------------------------------------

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
        says=_map_says(scene, hosts),
        is_dense=is_dense,
        groups=[(name, [column(host) for host in some]) for name, some in groupby(drawn, group)],
        more=len(hosts) - len(drawn),
    )


def _map_says(scene: Scene, hosts: Sequence[Host]) -> list[Sentence]:
    if found := about_hosts(hosts, scene.quorum) or about_unreached(scene):
        return found
    if not hosts:
        return [Sentence(Tone.OFF, ("No node has reported yet.",))]
    tiles = [tile for host in hosts for tile in host.tiles]
    failing = sum(tile.tone is Tone.WARN for tile in tiles)
    lead = "The node is up." if len(hosts) == 1 else f"All {len(hosts):,} nodes are up."
    rest = f"{'It has' if len(hosts) == 1 else 'They have'} {counted(len(tiles), 'task')}"
    trouble = f", and {counted(failing, 'is', 'are')} in trouble." if failing else "."
    return [Sentence(Tone.OK, (lead,), rest + trouble)]
