"""Define registries: their names, the cluster's logins, and the questions that nodes answer."""

import math
import re
from collections.abc import Container
from enum import Enum

from attrs import evolve, field, frozen

from meshswarm.errors import Invalid
from meshswarm.ids import NodeId, Version
from meshswarm.model.given_names import Declared
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.volume import MountKind

HUB = "docker.io"

LOGIN, RESOLVE = "registry.login", "registry.resolve"
"""Calls to a manager: an agent's for a login, and a client's for the digest of a tag."""

COPIES, DIGEST, CHECK = "registry.copies", "registry.digest", "registry.check"
"""Calls to an agent: for its engine's images, for the digest of a tag, and to try a login."""

PREFETCH = "registry.prefetch"
"""A client's stream from a manager, and that manager's from an agent, which gets an image."""

PREFETCH_REPORT_S = 2.0
"""The time between two reports of that stream."""

ASK_S = 5.0
"""How long a registry may take to name the digest of a tag."""

CHECK_S = 20.0
"""How long a registry may take to check a login."""

MAX_QUESTIONS = 12
"""How many tags are resolved at a time. Further ones wait."""

SEALED_PREFIX = "registry login for "

_NAME = re.compile(r"[\w\[][\w.:\[\]-]*(/\w[\w.:-]*)*", re.ASCII)
_ID = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{64}")
_RATE_LIMIT = re.compile(r"toomanyrequests:|too many requests|pull rate limit", re.IGNORECASE)
_RETRY_AFTER = re.compile(r"retry-after: (\d+(?:\.\d+)?)(ns|\u00b5s|ms|s)\b")
_UNITS_S = {"ns": 1e-9, "\u00b5s": 1e-6, "ms": 1e-3, "s": 1.0}
_HUB_NAMES = (HUB, "index.docker.io", "registry-1.docker.io")
_HOST = re.compile(r"([a-z0-9][a-z0-9.-]{0,252}|\[[0-9a-f:]{2,39}\])(:[0-9]{1,5})?")


@frozen(kw_only=True)
class Credentials:
    """The credentials for a registry: a user's name and password, or an identity token."""

    username: str = ""
    password: str = field(default="", repr=False)
    identity_token: str = field(default="", repr=False)


@frozen(kw_only=True)
class RegistryLogin:
    """The cluster's login for one registry."""

    host: str
    username: str
    sealed: bytes = field(repr=False)
    """The `Credentials`, encrypted like a secret with the name `sealed_name(host)`."""
    digest: bytes
    key_id: str
    updated_at_ms: int = 0
    version: Version = Version(0)


class AnswerKind(Enum):
    """How a registry has answered."""

    ACCEPTED = "accepted"
    DENIED = "denied"
    UNKNOWN_IMAGE = "unknown image"
    NO_ANSWER = "no answer"


@frozen
class RegistryAnswer:
    """The result of a question to a registry."""

    verdict: AnswerKind
    message: str = ""
    digest: str = ""

    @property
    def is_limited(self) -> bool:
        """Return whether the registry's limit of requests is used up for more than a minute."""
        is_lasting = is_rate_limit(self.message) and retry_after_s(self.message) > 60
        return self.verdict is AnswerKind.NO_ANSWER and is_lasting


def is_rate_limit(message: str) -> bool:
    """Return whether an engine's message says that a registry has answered with the status 429."""
    return _RATE_LIMIT.search(message) is not None


def retry_after_s(message: str) -> float:
    """Return the short pause that a registry asks for in an engine's message; else infinity.

    Engines drop the header `Retry-After`. GHCR repeats it in its text, as a duration of Go.
    """
    if "toomanyrequests: rate exceeded" in message.lower():  # ECR's limit is for each second
        return 1.0
    found = _RETRY_AFTER.search(message)
    return float(found[1]) * _UNITS_S[found[2]] if found else math.inf


@frozen(kw_only=True)
class EngineCopy:
    """The image that a node's engine has under a name."""

    digests: tuple[str, ...] = ()
    """Its digests in the name's repository; empty if it was built or loaded on the host."""
    is_pulled: bool = False
    """Whether it surely is from the registry. A containerd store gives any image a digest."""
    created_ms: int = 0
    id: str = ""
    """Its id in the engine."""
    containers: tuple[str, ...] = ()
    """The short ids of its running containers, unless it `is_pulled`."""


@frozen(kw_only=True)
class NeededImage:
    """An image that a task needs, with the fields of `TaskSpec` that say how to get it."""

    image: str
    digest: str = ""
    platform: str | None = None
    pull_policy: str = "missing"

    @property
    def spec(self) -> TaskSpec:
        """Return the spec of a task that needs only this image."""
        task = TaskSpec(image=self.image, platform=self.platform, pull_policy=self.pull_policy)
        return task.pinned(self.digest)


@frozen(kw_only=True)
class Prefetch:
    """A request that a node get an image before it has a task with that image."""

    node_id: NodeId
    stack: str
    needed: NeededImage
    from_nodes: bool = True
    """Whether the node may ask other nodes for the image. Managers refuse some workers that."""
    pulls: bool = True
    """False to ask only about an image that the engine has."""


@frozen(kw_only=True)
class PrefetchReport:
    """How far a node is with a `Prefetch`. The last report has `is_done` or a `failure`."""

    progress: str = ""
    is_done: bool = False
    failure: str = ""
    content: str = ""
    """A hash of the image's layers and settings; empty from agents before release 0.6."""
    declared: Declared | None = None
    """The image's volumes; None from agents before release 0.6."""


def images_needed(task: TaskSpec) -> list[NeededImage]:
    """Return the task's own image, those of its `pre_start` steps, and those that it mounts."""
    if task.runtime is not RuntimeKind.DOCKER or not task.image:
        return []
    own = NeededImage(
        image=task.image,
        digest=task.image_digest,
        platform=task.platform,
        pull_policy=task.pull_policy,
    )
    of_steps = (step.get("image", own.image) for step in task.options.get("pre_start", ()))
    found = [own, *(evolve(own, image=step, digest="") for step in of_steps if step != own.image)]
    mounted = (mount.source for mount in task.mounts if mount.kind is MountKind.IMAGE)
    return list(dict.fromkeys([*found, *(NeededImage(image=mount) for mount in mounted if mount)]))


def sealed_name(host: str) -> str:
    """Return the name to which a sealed login is bound. No task gets a secret of this name."""
    return SEALED_PREFIX + host


def host_of(text: str) -> str:
    """Return the registry that a user means by a host or URL. Raises `Invalid`."""
    host = re.sub(r"^https?://", "", text.lower()).partition("/")[0]
    if not _HOST.fullmatch(host) or not _is_host(host):
        # The text is not repeated: it may be a URL with a password.
        raise Invalid(
            "this is not the host of a registry",
            hint="name it as images do: docker.io, ghcr.io, registry.example.org:5000",
        )
    return HUB if host in _HUB_NAMES else host


def repository_of(image: str) -> str:
    """Return an image's full name without tag and digest: `docker.io/library/nginx`."""
    name = re.sub(r":[^/:]*$", "", image.partition("@")[0])
    first, slash, rest = name.partition("/")
    host, path = (first.lower(), rest) if slash and _is_host(first) else (HUB, name)
    if host not in _HUB_NAMES:
        return f"{host}/{path}"
    return f"{HUB}/{path}" if "/" in path else f"{HUB}/library/{path}"


def registry_of(image: str) -> str:
    """Return the host from which an image is pulled."""
    return repository_of(image).partition("/")[0]


def registries_of(task: TaskSpec, pushed: Container[str]) -> set[str]:
    """Return the hosts from which a task pulls. `pushed` has the digests that need no registry."""
    if task.runtime is not RuntimeKind.DOCKER or task.pull_policy in ("never", "build"):
        return set()
    images = {step.get("image") for step in task.options.get("pre_start", ())}
    images = images - {task.image} if task.image_digest in pushed else images | {task.image}
    return {registry_of(image) for image in images if image}


def is_tag(image: str) -> bool:
    """Return whether this is a name that a registry could resolve, and not a digest or an id."""
    return bool(_NAME.fullmatch(image)) and not _ID.fullmatch(image)


def _is_host(word: str) -> bool:
    """Return whether the first part of an image's name is a host, by Docker's rule."""
    return "." in word or ":" in word or word == "localhost"
