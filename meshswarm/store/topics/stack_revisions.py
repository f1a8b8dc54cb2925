"""Define the commands that roll a stack back, and that record how its revision has ended."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.ids import Version
from meshswarm.model.stack_revision import RevisionOutcome


@frozen(kw_only=True)
class RollBackStack:
    """Give the stack the services, jobs, configs and secrets of revision `to`, as a new revision.

    `builds_on`, if given, must be the stack's latest revision.
    """

    name: str
    to: int
    builds_on: int | None = None
    message: str = ""
    snapshots: Mapping[str, str] = Factory(dict)
    """The kept snapshot to which each of these volume groups returns, in the same log entry."""
    with_names: bool = False
    empties_newer: bool = False
    """As in `RestoreSnapshot`."""


@frozen(kw_only=True)
class SettleRevision:
    """Record the outcome of the stack's latest revision. Refused if that has another version."""

    name: str
    version: Version
    outcome: RevisionOutcome
    reason: str = ""


@frozen(kw_only=True)
class RevertStack:
    """Return to the fallback of the stack's latest revision, which has failed. Refused if that
    revision has another version."""

    name: str
    version: Version
    reason: str
    with_names: bool = False


StackRevisionCommand = RollBackStack | SettleRevision | RevertStack
