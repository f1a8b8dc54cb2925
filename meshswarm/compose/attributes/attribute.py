"""A row of the attribute table: one Compose attribute, and whether it is supported."""

from collections.abc import Mapping
from enum import Enum

from attrs import frozen

from meshswarm.compose.attributes.located_value import Shape


class Support(Enum):
    """How an attribute is supported."""

    APPLIED = "applied"
    IGNORED = "ignored"
    """The attribute has no effect, and a warning says so."""
    LATER = "later"
    """The attribute is an error now. A later release will support it."""
    REFUSED = "refused"
    """The attribute is an error, and will stay one."""


@frozen(kw_only=True)
class Attribute:
    """One attribute: its path, the shape of its values, and its explanation.

    `path` has `*` for each name and each index: `services.*.ports.*.target`.
    """

    path: str
    support: Support
    shape: Shape | None = None
    """Reads the value. For attributes that are not applied, it only checks what Compose checks."""
    summary: str = ""
    """The purpose of the attribute, as one line of the reference."""
    hint: str = ""
    """The reason why the attribute is not applied, and what to do instead."""
    is_in_compose: bool = True
    """Whether the official Compose accepts the attribute."""
    nullable: bool = False
    """Whether a key without a value means the same as no key."""
    empty_is_unset: bool = False
    """Whether an empty string means the same as no key. `${PLATFORM:-}` gives an empty string if
    the variable is not set."""
    not_in_process: str = ""
    """The reason why a service of the process runtime cannot have the attribute.

    Empty if it can.
    """

    @property
    def key(self) -> str:
        """Return the last part of the path."""
        return self.path.rpartition(".")[2]

    @property
    def refusal(self) -> str:
        """Return the error message for using an attribute that is not applied."""
        when = "not supported yet" if self.support is Support.LATER else "not supported"
        return f"{when}: {self.hint}"


Table = Mapping[str, Attribute]
"""All attributes, by their paths."""
