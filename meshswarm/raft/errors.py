"""Define the errors of refused requests. A refused request has changed nothing."""

from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId


class NotLeader(Unavailable):
    """Only the leader takes this request. `leader` is the leader that this node knows, if any."""

    def __init__(self, *, leader: NodeId | None) -> None:
        leadership = "no leader is known" if leader is None else f"`{leader}` leads"
        super().__init__(
            f"this node does not lead the cluster: {leadership}",
            hint="see who leads with `meshswarm cluster status`",
        )
        self.leader = leader


class ProposalRefused(Unavailable):
    """The leader cannot take this request now. `reason` says why."""

    def __init__(self, reason: str, *, hint: str | None = None) -> None:
        super().__init__(f"the leader refused the request: {reason}", hint=hint)
        self.reason = reason


class ConfChangeRefused(ProposalRefused):
    """The membership change does not fit the present membership or state of the cluster."""
