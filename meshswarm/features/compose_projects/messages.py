"""Define the calls that ask an agent about a project, take it over, and give it back."""

from collections.abc import Mapping

from attrs import Factory, field, frozen
from attrs.validators import max_len

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.host_data import PathLook
from meshswarm.model.registry import NeededImage
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.view import View

LOOK = "project.look"
"""Takes a `Question`, and returns a `Sight`."""

HALT = "project.halt"
"""A stream that takes a `Handover`, and yields once the containers have stopped. If it ends before
the cluster has the stack, the agent starts them again."""

RESUME, REMOVE = "project.resume", "project.remove"
"""Take a `Handover`, and undo `HALT` or remove the containers. Their volumes stay."""

CHECK_DEPARTURE, NAME_IMAGES, DEPART = "project.check", "project.name_images", "project.depart"
"""Take a `Departure`. The first returns its obstacles, and the last the folders with old files."""

MAX_ITEMS = 1_000
"""How many volumes a question names, and how many containers a project has, at most."""


@frozen(kw_only=True)
class Question:
    """The project and the volumes of interest."""

    project: str = ""
    volumes: tuple[str, ...] = field(default=(), validator=max_len(MAX_ITEMS))


@frozen(kw_only=True)
class OldContainer:
    """A container that Compose has made for a service."""

    id: str
    name: str
    service: str
    """The service's name in the file."""
    number: int = 1
    is_running: bool = False
    restart: tuple[str, int] = ("no", 0)
    """The name of its restart policy, and the limit of its attempts."""
    folder: str = ""
    digests: tuple[str, ...] = ()
    """The digests under which registries have its image."""
    content: str = ""
    """A hash of its image's layers and settings."""
    is_outdated: bool = False
    """Whether the name of its image has gone to another image of a registry, as after a pull."""
    written: Mapping[str, str] = Factory(dict)
    """The volume or folder at each path to which it can write; "" for an unnamed volume."""
    hostname: str = ""
    """Empty if it has never started, and so has no data under its name."""


@frozen(kw_only=True)
class Sight:
    """An agent's answer."""

    containers: tuple[OldContainer, ...] = ()
    looks: Mapping[str, PathLook] = Factory(dict)
    """The content of each volume in the question, and of each folder that the containers write."""
    users: Mapping[str, Mapping[str, str]] = Factory(dict)
    """For each existing volume, the foreign containers that mount it, with their project or ""."""
    services: tuple[str, ...] = ()
    """The stack's services of which the node has a container."""
    files_obstacle: str = ""
    """Why the node cannot give configs, secrets or the project's files to a task."""


@frozen(kw_only=True)
class Handover:
    """The containers of a project. Those of one wave start together, before the next wave."""

    project: str
    waves: tuple[tuple[OldContainer, ...], ...]


@frozen(kw_only=True)
class UnnamedSlot:
    """A slot with unnamed volumes, and the container of Compose that gets them."""

    service: str
    """The service's name in the file."""
    number: int
    image: str
    given: Mapping[str, str] = field(factory=dict, validator=max_len(MAX_ITEMS))
    """The volumes that a deploy has named, by their paths."""
    service_id: str = ""
    """This and the following are in the labels of the other volumes."""
    slot: int = 1
    renewal: str = ""


@frozen(kw_only=True)
class Departure:
    """The images and data of a stack that returns to Compose."""

    project: str
    directory: str
    mark: str
    """Differs from the marks of the stack's earlier departures."""
    services: tuple[str, ...] = field(default=(), validator=max_len(MAX_ITEMS))
    images: tuple[NeededImage, ...] = field(default=(), validator=max_len(MAX_ITEMS))
    volumes: tuple[str, ...] = field(default=(), validator=max_len(MAX_ITEMS))
    """The volumes that keep their names."""
    folders: Mapping[str, str] = field(factory=dict, validator=max_len(MAX_ITEMS))
    """The absolute path of each folder of the project, by the volume that stands for it."""
    unnamed: tuple[UnnamedSlot, ...] = field(default=(), validator=max_len(MAX_ITEMS))


def _check_stack(view: View, call: NodeCall) -> None:
    name, peer = codec.structure(call.body, Handover).project, call.peer
    check_stacks([Touched("stack", name, name)], peer.name, peer.access, view)


_TAKING = NodeMethod(
    need=Need(AccessRole.DEPLOY, "taking over containers of Compose"), check_client=_check_stack
)

_GIVING = NodeMethod(need=Need(AccessRole.ADMIN, "returning a stack to Compose"))

# Everybody may look for a project, and those who may deploy its stack may take it over.
# A return writes to paths of the host, and names images for all its users.
METHODS = {
    LOOK: NodeMethod(need=Need(AccessRole.VIEW)),
    **dict.fromkeys((HALT, RESUME, REMOVE), _TAKING),
    **dict.fromkeys((CHECK_DEPARTURE, NAME_IMAGES, DEPART), _GIVING),
}
