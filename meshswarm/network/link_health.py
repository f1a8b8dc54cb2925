"""Judge the link to each other node by the answers to pings. Pure."""

from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.ids import NodeId
from meshswarm.model.node_condition import Symptoms

BURST = 6
"""How many pings a doubted node gets in each round. The others get one."""

CUT_ROUNDS, FIRST_ROUNDS = 5, 20
"""A node is unreached after this many rounds without an answer. The second number holds if it has
not answered since it came up, because it may still be creating its devices."""

LOSSY_ROUNDS, OF_ROUNDS = 4, 6
"""A link is lossy once this many of the last rounds have lost some of their pings, but not all."""

CALM_ROUNDS = 30
"""A link is doubted, and stays lossy, until this many rounds in a row have lost nothing."""


@frozen(kw_only=True)
class LinkHealth:
    """The recent answers of one node. A round takes one to two seconds."""

    has_answered: bool = False
    unanswered: int = 0
    calm: int = CALM_ROUNDS
    partial: tuple[bool, ...] = ()
    is_lossy: bool = False

    @property
    def pings(self) -> int:
        """Return how many pings the next round sends."""
        return BURST if self.calm < CALM_ROUNDS and not self.is_unreached else 1

    @property
    def is_unreached(self) -> bool:
        """Return whether the overlay to the node counts as cut."""
        return self.unanswered >= (CUT_ROUNDS if self.has_answered else FIRST_ROUNDS)

    def after(self, answers: int) -> LinkHealth:
        """Return the health after a round of `pings` with this many answers."""
        calm = min(self.calm + 1, CALM_ROUNDS) if answers >= self.pings else 0
        partial = (*self.partial, 0 < answers < self.pings)[-OF_ROUNDS:]
        return LinkHealth(
            has_answered=self.has_answered or answers > 0,
            unanswered=0 if answers else self.unanswered + 1,
            calm=calm,
            partial=partial,
            is_lossy=sum(partial) >= LOSSY_ROUNDS or (self.is_lossy and calm < CALM_ROUNDS),
        )

    def excused(self) -> LinkHealth:
        """Return the health of a node that need not answer at present."""
        return evolve(self, has_answered=False, unanswered=0)


def symptoms_of(links: Mapping[NodeId, LinkHealth]) -> Symptoms:
    """Return the report on these links."""
    return Symptoms(
        unreached=tuple(sorted(key for key, health in links.items() if health.is_unreached)),
        lossy=tuple(sorted(key for key, health in links.items() if health.is_lossy)),
    )
