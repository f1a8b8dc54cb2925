"""Define how an image is built, and the request with which a client has a node build it."""

import hashlib
import re
from collections.abc import Mapping

from attrs import Factory, field, frozen

RUN, PUT = "build.run", "build.put"
"""The methods of agents. The stream `RUN` takes a `BuildRequest`, and yields `{upload}` once, then
`{lines}`, and at last `{image}`. `PUT` takes `{upload, offset}` with a piece of the context."""

MAX_CONTEXT_BYTES = 2 << 30
"""The largest context that a node accepts."""

MAX_BUILDS = 2
"""How many builds a node carries out at once."""

OWN_NETWORKS = ("", "default", "none")
"""The values of `network` with which a build joins nobody else's network."""


@frozen(kw_only=True)
class Recipe:
    """The options of a build that the engine's API takes. Most have their names from Compose."""

    names: tuple[str, ...]
    """The names that the image gets."""
    remote: str = ""
    """The URL of a repository or archive that the engine fetches; empty if a context is sent."""
    dockerfile: str = "Dockerfile"
    target: str = ""
    platform: str = ""
    args: Mapping[str, str] = field(factory=dict, repr=False)
    labels: Mapping[str, str] = Factory(dict)
    cache_from: tuple[str, ...] = ()
    no_cache: bool = False
    pull: bool = False
    network: str = ""
    extra_hosts: tuple[str, ...] = ()
    shm_size: int = 0
    ulimits: Mapping[str, tuple[int, int]] = Factory(dict)
    """The soft and the hard value of each limit."""
    bases: tuple[str, ...] = ()
    """The images that the Dockerfile takes from registries."""


@frozen(kw_only=True)
class BuildRequest:
    """A build for `stack` on a node."""

    stack: str
    recipe: Recipe
    context_bytes: int
    logins: Mapping[str, Mapping[str, str]] = field(factory=dict, repr=False)
    """The client's logins for the recipe's images, by registry."""


def name_on_node(stack: str, image: str) -> str:
    """Return the name of an image in the engine of the node that built it.

    With the user's name, a build could replace an image that other stacks run on that node.
    """
    words = "-".join(re.findall("[a-z0-9]+", image[:100])) or "image"
    digest = hashlib.sha256(f"{stack} {image}".encode()).hexdigest()
    return f"built.meshswarm.invalid/{words}:{digest[:32]}"
