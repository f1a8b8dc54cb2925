"""Define the rows of the attribute table, and the functions with which they are written."""

from collections.abc import Mapping
from enum import Enum

from attrs import evolve, frozen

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


# --- functions to write the rows ------------------------------------------------------------------

Rows = tuple[Attribute, ...]


def yes(
    path: str,
    shape: Shape,
    summary: str,
    *,
    nullable: bool = False,
    empty_is_unset: bool = False,
    not_in_process: str = "",
) -> Attribute:
    """Return an attribute that is applied. `Attribute` explains the arguments."""
    return Attribute(
        path=path,
        support=Support.APPLIED,
        shape=shape,
        summary=summary,
        nullable=nullable,
        empty_is_unset=empty_is_unset,
        not_in_process=not_in_process,
    )


def ignored(
    path: str, hint: str, shape: Shape | None = None, *, nullable: bool = False
) -> Attribute:
    """Return an attribute without effect. `shape` checks its value."""
    return Attribute(path=path, support=Support.IGNORED, hint=hint, shape=shape, nullable=nullable)


def later(paths: str, hint: str, shape: Shape | None = None) -> Rows:
    """Return a row for each attribute in `paths`, all with the same hint.

    `shape` checks the value when the file is only printed.
    """
    return tuple(
        Attribute(path=path, support=Support.LATER, hint=hint, shape=shape)
        for path in paths.split()
    )


def refused(
    paths: str, hint: str, *, is_in_compose: bool = True, shape: Shape | None = None
) -> Rows:
    """Return a row for each attribute in `paths`, none of which will ever be applied.

    `shape` checks the value when the file is only printed.
    """
    return tuple(
        Attribute(
            path=path,
            support=Support.REFUSED,
            hint=hint,
            is_in_compose=is_in_compose,
            shape=shape,
        )
        for path in paths.split()
    )


def under(parent: str, *rows: Attribute) -> Rows:
    """Return the rows with their paths below a parent."""
    return tuple(evolve(row, path=f"{parent}.{row.path}") for row in rows)
