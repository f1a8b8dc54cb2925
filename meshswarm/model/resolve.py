"""Define when tags are resolved. The command line's start needs this, and no other model."""

from enum import Enum


class Resolve(Enum):
    """When a deploy asks registries for the digests of tags, as in `docker stack deploy`."""

    ALWAYS = "always"
    STATELESS = "stateless"
    """As `ALWAYS`, but a service with data keeps its image until it names another, or is pulled."""
    CHANGED = "changed"
    NEVER = "never"
