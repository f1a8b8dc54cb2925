"""Define the facts about a cluster that `meshswarm doctor` judges."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.answers import Answer
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.model.standby_messages import Statuses
from meshswarm.model.task import Task
from meshswarm.store.view import View


@frozen(kw_only=True)
class ClockReading:
    """The difference between the clock of a host and that of this machine."""

    ahead_ms: float
    within_ms: float
    """The largest error of `ahead_ms`: half of the time that the question took."""

    @staticmethod
    def of(clock_ms: int, asked_ms: float, answered_ms: float) -> "ClockReading":
        """Return the difference, given the answer of the host's clock and our clock before and
        after it."""
        middle_ms = (asked_ms + answered_ms) / 2
        return ClockReading(ahead_ms=clock_ms - middle_ms, within_ms=(answered_ms - asked_ms) / 2)


@frozen(kw_only=True)
class HostReading:
    """The facts that the agent of a node reported of its host."""

    clock: ClockReading | None = None
    free_bytes: int | None = None
    runtimes: tuple[str, ...] = ()
    """The runtimes in the node's settings, whether they answer or not."""


@frozen(kw_only=True)
class ClusterFacts:
    """All facts about a cluster, as a client finds them out."""

    answers: tuple[Answer, ...]
    """The status of each manager."""
    client_version: str
    start: str = "systemctl enable --now meshswarm"
    """The command that starts a node on its host. `{name}` stands for the node's name."""
    nodes: tuple[Node, ...] | None = None
    """The nodes by name, or None if no leader answered."""
    hosts: Mapping[str, HostReading] = Factory(dict)
    """The facts that agents reported, by the name of the node."""
    networks: tuple[Network, ...] = ()
    """The networks that span hosts."""
    services: tuple[Service, ...] = ()
    tasks: tuple[Task, ...] = ()
    view: View = Factory(View)
    """The tables from which outages, backups and volume sets are judged."""
    copies: Statuses = Factory(dict)
    now_ms: int = 0
