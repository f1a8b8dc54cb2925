"""Functions to write the rows of the attribute table."""

from attrs import evolve

from meshswarm.compose.attributes.attribute import Attribute, Support
from meshswarm.compose.attributes.located_value import Shape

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
