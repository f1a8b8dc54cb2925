"""Describe the hosts: a line for each, and the sentences on lost hosts and managers."""

from collections.abc import Sequence

from attrs import evolve, frozen

from meshswarm.api.dashboard.models.problems import about_folds
from meshswarm.api.dashboard.models.services import Tile
from meshswarm.api.dashboard.models.survey import Quorum, Scene
from meshswarm.api.dashboard.models.words import (
    Sentence,
    Stress,
    as_sentence,
    counted,
    host_link,
    listed,
)
from meshswarm.errors import NO_QUORUM
from meshswarm.model.node import UNHEALTHY, Availability, Node, NodeRole, NodeState
from meshswarm.reports.problems.folding import Fold
from meshswarm.reports.problems.listing import rank_of
from meshswarm.reports.wording import Tone, state_in_words
from meshswarm.store.view import View, build_view

MAX_IN_RAIL = 8

OVERLOADED = "overloaded"
OVERLOAD = "All processors there have been busy for minutes, so tasks may be slow."

_RANKS = {tone: rank for rank, tone in enumerate((Tone.DOWN, Tone.WARN, Tone.MOVE, Tone.OFF))}

_STATES = {
    NodeState.DOWN: (Tone.DOWN, "down"),
    NodeState.SUSPECT: (Tone.WARN, "silent"),
    NodeState.UNSTABLE: (Tone.WARN, "unstable"),
    NodeState.UNKNOWN: (Tone.OFF, "not heard yet"),
}


@frozen(kw_only=True)
class Host:
    """A host as lists and the map show it."""

    node: Node
    tone: Tone
    word: str
    """The state, as in `garage is WORD`; empty if the host is well."""
    role: str
    """leader, manager or worker."""
    tiles: Sequence[Tile]
    cpu: float | None
    memory: float | None
    troubles: Sequence[Fold] = ()

    @property
    def is_down(self) -> bool:
        """Whether the host counts as down."""
        return self.node.state is NodeState.DOWN


@frozen(kw_only=True)
class HostList:
    """The hosts in the rail of a page. Of many: those in trouble, the leader and the fullest."""

    rows: Sequence[Host]
    up: int
    total: int


def host_of(scene: Scene, node: Node) -> Host:
    """Return the state of a host."""
    tiles = scene.survey.tiles.get(node.id, ())
    tone, word = _state(scene.quorum, node, has_tasks=bool(tiles))
    if not word and scene.usage.is_overloaded(node.id):
        tone, word = Tone.MOVE, OVERLOADED
    is_leader = node.role is NodeRole.MANAGER and node.name == scene.quorum.leader
    cpu, memory = scene.usage.shares(node.id)
    role = "leader" if is_leader else "witness" if node.is_witness else node.role.value
    host = Host(node=node, tone=tone, word=word, role=role, tiles=tiles, cpu=cpu, memory=memory)
    return evolve(host, troubles=scene.of_nodes.get(node.name, ()))


def _state(quorum: Quorum, node: Node, *, has_tasks: bool) -> tuple[Tone, str]:
    if quorum.is_lost and node.name in quorum.unreached:
        return Tone.DOWN, "unreachable"  # without a leader, nobody marks it as down
    if (announced := state_in_words(node)) != node.state.value:
        return Tone.WARN if announced == UNHEALTHY else Tone.MOVE, announced
    if node.state in _STATES:
        return _STATES[node.state]
    if node.description.low_disk:
        return Tone.WARN, "low on disk"
    if node.availability is Availability.DRAIN:
        return (Tone.MOVE, "draining") if has_tasks else (Tone.OFF, "drained")
    return (Tone.OFF, "paused") if node.availability is Availability.PAUSE else (Tone.OK, "")


def hosts_of(scene: Scene) -> list[Host]:
    """Return all hosts by name."""
    return [host_of(scene, node) for node in scene.survey.view.sorted_nodes()]


def worst_first(host: Host) -> int:
    """Return the sort key that puts hosts in trouble first."""
    return _RANKS.get(host.tone, len(_RANKS))


def host_list(hosts: Sequence[Host]) -> HostList:
    """Return the hosts for the rail."""
    is_many = len(hosts) > MAX_IN_RAIL

    def order(host: Host) -> tuple[int, bool, float]:
        third = -(host.memory or 0) if is_many else host.role == "worker"
        return worst_first(host), host.role != "leader", third

    up = sum(host.tone is not Tone.DOWN for host in hosts)
    return HostList(rows=sorted(hosts, key=order)[:MAX_IN_RAIL], up=up, total=len(hosts))


def about_quorum(quorum: Quorum) -> list[Sentence]:
    """Return the answer of every page while there is no leader, and the line below it."""
    if quorum.leader is not None:
        return []
    stays = "Running tasks go on, except those that have lost their standby too."
    waits = "Nothing can be changed or replaced"
    old = f"Below is what {quorum.me} knew last."
    if not quorum.is_lost:
        return [
            Sentence(Tone.WARN, ("The managers have ", Stress("no leader"), "."), stays),
            Sentence(Tone.OK, (f"{waits} until they have elected one.",), old),
        ]
    count = len(quorum.voters) - len(quorum.unreached)
    reached = f"{count} of {len(quorum.voters)} managers {'answers' if count == 1 else 'answer'}"
    missing = listed([host_link(name) for name in quorum.unreached])
    return [
        Sentence(Tone.DOWN, ("There is ", Stress("no majority"), f": {reached}."), stays),
        Sentence(Tone.OK, (f"{waits}, since {quorum.me} does not reach ", *missing, "."), old),
        Sentence(Tone.OK, (), as_sentence(NO_QUORUM)),
    ]


def about_unreached(scene: Scene) -> list[Sentence]:
    """Return the answer for the seconds between the loss of a manager and the cluster's verdict."""
    if not (names := scene.unreached):
        return []
    lead = (f"{scene.quorum.me} ", Stress("does not reach"), " ", *listed([*map(host_link, names)]))
    rest = f"The cluster does not count {'it' if len(names) == 1 else 'them'} as down yet."
    return [Sentence(Tone.WARN, (*lead, "."), rest)]


def about_hosts(hosts: Sequence[Host], quorum: Quorum) -> list[Sentence]:
    """Return the problems of these hosts without their effects, unless there is no leader."""
    causes = sorted((fold.cause for host in hosts for fold in host.troubles), key=rank_of)
    view = build_view(View(), nodes=[host.node for host in hosts if host.troubles])
    rest = f"{sum(not host.is_down for host in hosts):,} of {counted(len(hosts), 'node')} are up."
    return about_quorum(quorum) or about_folds(view, [Fold(problem) for problem in causes], rest)


def fate_of_tasks(down: Sequence[Host]) -> str:
    """Return a sentence on where the tasks of these lost hosts are."""
    tiles = [tile for host in down for tile in host.tiles]
    moved, its = sum(tile.has_moved for tile in tiles), "Its" if len(down) == 1 else "Their"
    if not tiles:
        return "No task is missing."
    if moved == len(tiles):
        return f"{its} {counted(moved, 'task already runs', 'tasks already run')} elsewhere."
    waiting = counted(len(tiles) - moved, "task waits", "tasks wait")
    return f"{waiting}; {counted(moved, 'runs', 'run')} elsewhere." if moved else f"{waiting}."
