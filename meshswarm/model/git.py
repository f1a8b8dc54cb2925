"""Define the git repositories that the cluster follows, and the stacks that come from them."""

from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen

from meshswarm.errors import MeshswarmError
from meshswarm.formats.text_codes import HARMS_DATABASE, LEAVES_DATA, OF_STACK
from meshswarm.ids import Version
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.preview import PreviewPolicy

SEALED_LOGIN = "git login"
"""The name under which the logins of sources are sealed. No secret may have it."""

CLIENT_PREFIX = "git@"
"""The prefix of the client name under which a source acts, as in `git@apps`. Users' names have no
`@`."""

CLUSTER = "the cluster"
"""The value of `Drift.by` if the cluster has caused the drift, by undoing a failed update."""

POLL_S = 15.0

MAX_TEXT = 2_000
"""The longest URL or path, in characters. Reasons and warnings are cut to this length."""

MAX_WARNINGS = 10

SHORT_COMMIT = 7
"""How many characters of a commit's id are shown."""

_LINES = 8


@frozen(kw_only=True)
class Commit:
    """A commit. Its texts come from the repository, and nobody has verified the author."""

    id: str = ""
    author: str = ""
    subject: str = ""
    at_ms: int = 0

    @property
    def short(self) -> str:
        """Return the beginning of the id, as people write it."""
        return self.id[:SHORT_COMMIT]


@frozen(kw_only=True)
class GitEvent:
    """An event of a source or of one of its stacks."""

    event: str
    """The value of a `SyncOutcome`, or a word such as `paused` or `drifted`."""
    index: int = 0
    at_ms: int = 0
    commit: Commit = Commit()
    by: str = ""
    part: str = ""
    """The part of the stack that was changed by hand."""
    detail: str = ""


@frozen(kw_only=True)
class Login:
    """How the leader and a git server recognise each other. The state has it only sealed."""

    user: str = ""
    token: str = field(default="", repr=False)
    private_key: bytes = field(default=b"", repr=False)
    known_hosts: str = ""
    ca: bytes = b""
    """The certificate of the authority for HTTPS, if it is not one of the host's."""


@frozen(kw_only=True)
class SealedLogin:
    """A sealed `Login`, with its public parts."""

    sealed: bytes = field(repr=False)
    key_id: str
    deploy_key: str = ""
    """The public key for SSH, as a line of `authorized_keys`."""
    host_keys: tuple[str, ...] = ()
    """The fingerprints of the keys that the SSH server may have."""


@frozen(kw_only=True)
class Folder:
    """The place of one stack in a repository."""

    stack: str
    path: str
    """A folder or a Compose file, relative to the top of the repository; `.` for the top."""
    is_named: bool = False
    """Whether a user has chosen the stack's name. If not, the file may not give another name."""
    preview_host: str = ""
    """The first host name of the stack, if it is a preview."""


@frozen(kw_only=True)
class SourceSpec:
    """The settings of a git source, as `git add` sets them."""

    name: str
    url: str
    branch: str = ""
    """Empty for the branch that is the server's default at the first contact."""
    folders: tuple[Folder, ...]
    access: Access = Access(role=AccessRole.DEPLOY)
    login: SealedLogin | None = None
    poll_s: float = POLL_S
    mends: bool = False
    """Whether changes by hand are undone."""
    build_on: str = ""
    """The node that builds images; empty for one that the leader chooses."""
    has_own_key: bool = False
    """Whether SOPS files are opened with a key of this source, and not with the cluster's."""
    previews: PreviewPolicy | None = None
    preview_branches: str = ""
    """With `previews`, the pattern of the branches that get one, as in a shell."""
    branch_of: str = ""
    """The source for whose preview the cluster has made this source; empty if a user has."""


@frozen(kw_only=True)
class GitSource:
    """A branch of a git repository that the cluster follows."""

    spec: SourceSpec
    id: str
    """Differs from the id of any earlier source with this name."""
    is_paused: bool = False
    branch: str = ""
    """The branch that is followed; empty until the server has named its default."""
    commit: Commit = Commit()
    """The newest commit that the leader has read."""
    is_read: bool = False
    """False until the leader has read the folders of the present spec."""
    unread: tuple[str, ...] = ()
    """The stacks that the leader could not load from `commit`, for example without `sops`."""
    edition: int = 0
    """The log index of the last change of spec or commit. Results of earlier polls are refused."""
    asked: int = 0
    """How often a user or a webhook has asked for a poll."""
    answered: int = 0
    """The value of `asked` at the start of the last poll that was recorded."""
    trouble: str = ""
    """Why the repository cannot be read; empty if it can."""
    trouble_since_ms: int = 0
    branches: Mapping[str, str] | None = None
    """The last commit of each branch that has had its turn for a preview; None before any list."""
    waiting: Mapping[str, str] = Factory(dict)
    """Why each other matching branch has no preview yet."""
    listed: int = 0
    """The log index at which a list of branches last changed `branches` or `waiting`."""
    events: tuple[GitEvent, ...] = ()
    version: Version = Version(0)

    @property
    def name(self) -> str:
        """Return the source's name."""
        return self.spec.name

    @property
    def is_unreadable(self) -> bool:
        """Return whether the trouble concerns the repository, and not only the `unread` stacks."""
        is_of_stack = self.unread and self.trouble.startswith(OF_STACK.format(name=self.unread[0]))
        return bool(self.trouble) and not is_of_stack

    @property
    def client(self) -> str:
        """Return the name that the log and the revisions of stacks show for the source."""
        return CLIENT_PREFIX + self.name


class SyncOutcome(Enum):
    """What has become of the last commit that changed a stack."""

    PENDING = "pending"
    """The leader reads, builds or checks the stack. No service has changed yet."""
    DEPLOYING = "deploying"
    SUCCEEDED = "succeeded"
    REFUSED = "refused"
    """The file, a build or a check has failed. No service has changed."""
    FAILED = "failed"
    """The rollout has failed, and there was no revision to return to."""
    ROLLED_BACK = "rolled_back"
    SUPERSEDED = "superseded"
    """A change by hand came before the rollout had ended."""
    MISSING = "missing"
    """The commit has no Compose file at the stack's path. The stack stays as it is."""

    @property
    def is_open(self) -> bool:
        """Return whether the cluster still works on the commit."""
        return self in (SyncOutcome.PENDING, SyncOutcome.DEPLOYING)

    @property
    def is_bad(self) -> bool:
        """Return whether somebody must correct the repository."""
        return not self.is_open and self not in (SyncOutcome.SUCCEEDED, SyncOutcome.SUPERSEDED)


@frozen(kw_only=True)
class Drift:
    """A change by hand that makes a part of a stack differ from the repository."""

    what: str
    """Such as `removed` or `changed replicas, image`. It has no values, which may be secret."""
    by: str
    """The name of the client that changed the part last."""
    at_ms: int


@frozen(kw_only=True)
class Overridden:
    """The drift and hold that a commit has overwritten.

    They are restored if that commit is rolled back to the revision with the number `fallback`.
    """

    fallback: int
    baseline: int
    deployed: bytes
    drift: Mapping[str, Drift]
    held_by: str


@frozen(kw_only=True)
class GitStack:
    """A stack that follows a folder of a git repository."""

    name: str
    source: str
    commit: Commit = Commit()
    """The last commit that changed the stack. `outcome` and `reason` are about this commit."""
    fingerprint: bytes = b""
    """A keyed digest of all that a deploy of `commit` would send."""
    attempt: int = 0
    """The id of the attempt to deploy `commit`: the log index of its start, or 0 before any."""
    outcome: SyncOutcome = SyncOutcome.PENDING
    reason: str = ""
    """Why the commit has not succeeded, in one or more lines."""
    step: str = ""
    """What the leader does for a pending commit, such as `building shop-web on n1`."""
    is_forced: bool = False
    """Whether the next poll deploys the stack even if its fingerprint is the same."""
    confirmed: bytes = b""
    """The fingerprint for which a user has accepted that services start without their data."""
    warnings: tuple[str, ...] = ()
    since_ms: int = 0
    """When the commit got this outcome."""
    revision: int = 0
    """The revision of the stack that the commit has made; 0 if it has made none."""
    applied: Commit = Commit()
    """The commit of the stack's latest revision; without an id after a deploy by hand."""
    baseline: int = 0
    """The revision with which the stack is compared to find drift. It is the last revision that the
    source has deployed, or the rollback of that revision."""
    deployed: bytes = b""
    """The fingerprint that the source has deployed last."""
    replaced: Mapping[str, bytes] = Factory(dict)
    """The old digest of each config and secret that the attempt has overwritten, by `KIND/NAME`."""
    overridden: Overridden | None = None
    drift: Mapping[str, Drift] = Factory(dict)
    """By the changed part, such as `service shop_web` or `stack shop`."""
    mending: str = ""
    """The clients whose changes the attempt undoes; empty if a commit has caused the attempt."""
    held_by: str = ""
    """The client whose rollback holds until a commit changes the stack."""
    events: tuple[GitEvent, ...] = ()
    version: Version = Version(0)

    @property
    def needs_consent(self) -> bool:
        """Return whether the commit was refused because it would leave data behind or unusable."""
        is_for_data = summary_of(self.reason) in (LEAVES_DATA, HARMS_DATABASE)
        return self.outcome is SyncOutcome.REFUSED and is_for_data


@frozen(kw_only=True)
class Reading:
    """The result of loading one stack from a commit: its fingerprint, and any reason to refuse
    it."""

    fingerprint: bytes
    """Empty if the leader cannot read the folder now, through no fault of the commit."""
    outcome: SyncOutcome = SyncOutcome.PENDING
    reason: str = ""


def reason_of(error: MeshswarmError) -> str:
    """Return the error as the state keeps it. Long details are shortened, so the hint stays."""
    details = list(error.details)
    if len(details) > _LINES:
        details[2 : 3 - _LINES] = ["…"]
    head = [error.message[: MAX_TEXT // 4]]
    ends = (("at", error.where), ("hint", error.hint))
    tail = [f"{word}: {text[: MAX_TEXT // 8]}" for word, text in ends if text]
    width = (MAX_TEXT - len("\n".join(head + tail))) // max(1, len(details)) - 1
    lines = "\n".join([*head, *(line[:width] for line in details), *tail]).splitlines()
    return "\n".join("".join(c if c.isprintable() else " " for c in line) for line in lines)


def summary_of(reason: str) -> str:
    """Return the reason without its details, which may quote the value of a variable."""
    return reason.partition("\n")[0]


# --- calls with which admins ask a manager for the logins and keys of sources ---------------------


LOGIN, KEYS, PORT = "git.login", "git.keys", "git.port"

HOOKS = "/hooks/git/"
"""With a source's name, the path of its webhook."""

MAX_TOKEN_BYTES, MAX_CA_BYTES = 8 << 10, 64 << 10


@frozen(kw_only=True)
class LoginChange:
    """The parts of a source's login that a user gives. Empty parts stay as they are."""

    user: str = ""
    token: str = field(default="", repr=False)
    ca: bytes = b""
    host_key: str = ""


@frozen(kw_only=True)
class LoginRequest:
    """Asks for the sealed login with which a source, new or not, would read `url`."""

    source: str
    url: str
    change: LoginChange


@frozen(kw_only=True)
class Keys:
    """The cluster's public key for SOPS, and the secret of a source's webhook."""

    age_recipient: str
    webhook_secret: str = field(default="", repr=False)


@frozen(kw_only=True)
class HookPort:
    """Where a manager takes webhooks."""

    origin: str = ""
    """`https://HOST:PORT`, with `http` on loopback; empty if the manager has no HTTP port."""
    has_cert_file: bool = False
