"""Define the revisions of a stack: what each deploy or rollback asked for, and how it ended."""

from collections.abc import Iterator, Mapping
from enum import Enum

from attrs import Factory, frozen

from meshswarm.ids import Version
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.git import Commit
from meshswarm.model.service import TaskSpec
from meshswarm.model.stack import StackSpec


class RevisionOutcome(Enum):
    """How a revision has ended."""

    DEPLOYING = "deploying"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    """The stack's latest revision can still succeed, such as after `service resume`."""
    ROLLED_BACK = "rolled_back"
    """The revision failed, and the cluster has begun the rollback that its deploy asked for."""
    SUPERSEDED = "superseded"
    """Another change came before the revision had succeeded or failed."""


@frozen(kw_only=True)
class RevisionNote:
    """A user's details of a deploy or rollback, besides the stack itself."""

    message: str = ""
    commit: str = ""
    """The git commit of the project's folder; empty if it has none."""
    rollback_on_failure: bool = False
    without_replicas: tuple[str, ...] = ()
    """The services whose file sets no number of replicas. A rollback leaves their number alone."""


@frozen(kw_only=True)
class RevisionFile:
    """One content of a config or secret that a revision keeps."""

    kind: FileKind
    name: str
    version: Version
    digest: bytes
    """Equal for equal contents. That of a secret is keyed, as in the secret's row."""
    labels: Mapping[str, str] = Factory(dict)
    is_own: bool = False
    """Whether the stack's own config or secret had this content, so that a rollback restores it."""

    @property
    def use(self) -> FileUse:
        """Return a use of this content, by which a view finds it."""
        return FileUse(kind=self.kind, source=self.name, target="", version=self.version)


@frozen(kw_only=True)
class StackRevision:
    """A stack as one deploy or rollback left it. Controllers write `outcome` and `reason`."""

    number: int
    """1, 2, ... within the stack. A rollback gets the next number, too."""
    spec: StackSpec
    """The stack with the digests of its images, and the versions of its services' files."""
    files: tuple[RevisionFile, ...] = ()
    note: RevisionNote = RevisionNote()
    origin: Commit = Commit()
    """The commit that a git source has deployed, or to which a rollback has returned."""
    by: str = ""
    """The name of the client's key; empty for a rollback that the cluster began."""
    created_at_ms: int
    found_at_ms: int = 0
    """If the revision only records the stack as a commit found it: when that commit became due."""
    restores: int = 0
    """The revision to which this one has returned; 0 for a deploy."""
    only: str = ""
    """The one service that has returned to that revision; empty if the whole stack has."""
    fallback: int = 0
    """The revision to which the cluster returns if this one fails; 0 if it does not return."""
    no_fallback: str = ""
    """Why there is no fallback, although the deploy asked for one."""
    proven: tuple[str, ...] = ()
    """The services that the last good revision had too. The others must show that they run."""
    size_bytes: int = 0
    outcome: RevisionOutcome = RevisionOutcome.DEPLOYING
    reason: str = ""
    """Why the revision has not succeeded, for people."""
    version: Version = Version(0)

    @property
    def key(self) -> str:
        """Return the revision's key in its table."""
        return stack_revision_key(self.spec.name, self.number)

    @property
    def pin(self) -> str:
        """Return the key under which `View.pins` has the revision, unlike that of any service."""
        return f"stack {self.spec.name.encode().hex()}/{self.number}"

    @property
    def tasks(self) -> Iterator[TaskSpec]:
        """Yield what the revision's services and jobs run."""
        yield from (service.task for service in self.spec.services)
        yield from (job.service.task for job in self.spec.jobs)


def stack_revision_key(stack: str, number: int) -> str:
    """Return `STACK/NUMBER`."""
    return f"{stack}/{number}"
