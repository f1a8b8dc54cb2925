"""Check Swarm's placeholders in a Compose file, and fill in the labels of services.

Unknown placeholders are errors. The node of a task fills in the others, because only the node knows
their values.
"""

from meshswarm.compose.attributes.located_value import Cursor
from meshswarm.compose.diagnostics import Unfit
from meshswarm.formats import placeholders
from meshswarm.model.service import with_labels

__all__ = ["check", "checked", "with_labels"]


def check(place: Cursor, text: str | None) -> None:
    """Report an error if the string has an unknown placeholder."""
    try:
        placeholders.check(text or "")
    except placeholders.UnknownPlaceholder as error:
        place.cannot_run(str(error))


def checked(cursor: Cursor) -> str:
    """Read a string in which unknown placeholders are errors."""
    value = cursor.scalar()
    if not isinstance(value, str):
        raise Unfit(f"must be a string, not {cursor.kind}; quote it")
    check(cursor, value)
    return value
