"""Find out which managers vote, and explain why others do not. Pure."""

from collections.abc import Mapping
from typing import Self

from attrs import Factory, frozen

from meshswarm.answers import ManagerStatus
from meshswarm.ids import NodeId


@frozen(kw_only=True)
class Votes:
    """The votes that the leader counts. Without a leader nothing is known."""

    voters: Mapping[NodeId, str] = Factory(dict)
    """The names of the voting managers, by id."""
    recovering: frozenset[NodeId] = frozenset()
    """Voters that lost part of their log. They do not count until they have it again."""

    @classmethod
    def counted_by(cls, leader: ManagerStatus | None, said: "list[ManagerStatus]") -> Self:
        """Return the votes that this leader counts; `said` has the status of all managers."""
        if leader is None:
            return cls()
        recovering = frozenset(status.id for status in said if status.recovering)
        return cls(voters=leader.voters, recovering=recovering)

    def has(self, manager: NodeId) -> bool | None:
        """Return whether this manager votes, or None if that is not known."""
        if not self.voters:
            return None
        return manager in self.voters and manager not in self.recovering

    def why_not(self, manager: NodeId) -> str:
        """Return why this manager does not vote, and what helps; or "" if it votes."""
        if self.has(manager) is not False:
            return ""
        if manager in self.voters:
            return "does not vote until the other managers have sent it the part of its log it lost"
        return "does not vote until it has copied the log"
