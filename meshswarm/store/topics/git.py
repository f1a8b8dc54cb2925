"""Define the commands about the git repositories that the cluster follows."""

from collections.abc import Mapping

from attrs import frozen

from meshswarm.ids import Version
from meshswarm.model.git import Commit, Reading, SourceSpec


@frozen(kw_only=True)
class PutSource:
    """Add or change a source. Stacks that it no longer names stay, but no longer follow it."""

    spec: SourceSpec
    replaces: tuple[SourceSpec, ...] | None = None
    """If given, the spec that the source must still have; empty if the source must be new."""


@frozen(kw_only=True)
class RemoveSource:
    """Forget a source. Its stacks stay as they are."""

    name: str


@frozen(kw_only=True)
class PauseSource:
    """Stop polling, deploying and mending, or start again. A rollout that has begun goes on."""

    name: str
    is_paused: bool = True


@frozen(kw_only=True)
class SyncSource:
    """Ask the leader to poll now. The `forced` stacks are deployed even if they are unchanged."""

    name: str
    forced: tuple[str, ...] = ()


@frozen(kw_only=True)
class Found:
    """A branch's newest commit, and what it has for each stack."""

    branch: str
    commit: Commit
    readings: Mapping[str, Reading]

    @property
    def unread(self) -> tuple[str, ...]:
        """Return the stacks that must be read again."""
        return tuple(
            sorted(name for name, reading in self.readings.items() if not reading.fingerprint)
        )


@frozen(kw_only=True)
class RecordPoll:
    """Record a new commit, or trouble, or that there is neither.

    `edition` and `asked` are those of the source before the server was asked. So the late result of
    a former leader cannot replace a newer commit.
    """

    name: str
    edition: int
    asked: int
    found: Found | None = None
    trouble: str = ""


@frozen(kw_only=True)
class ReportAttempt:
    """Record the warnings of a stack's deploy, and why it waits or was refused."""

    stack: str
    attempt: int
    reason: str = ""
    step: str = ""
    is_refused: bool = False
    warnings: tuple[str, ...] = ()


@frozen(kw_only=True)
class MendDrift:
    """Make the stack's commit due again. Refused if the stack's row has another version."""

    stack: str
    version: Version


@frozen(kw_only=True)
class RecordBranches:
    """Record the commit of each branch that matches the source's pattern for previews.

    `listed` is that of the source before the server was asked, so an older list is refused.
    """

    name: str
    listed: int
    heads: Mapping[str, str]


GitCommand = (
    PutSource
    | RemoveSource
    | PauseSource
    | SyncSource
    | RecordPoll
    | ReportAttempt
    | MendDrift
    | RecordBranches
)
