"""Print the attribute table as a reference for users."""

from itertools import groupby

from meshswarm.compose.attributes.attribute import Attribute, Support
from meshswarm.compose.attributes.table import TABLE
from meshswarm.errors import NotFound

_WORDS = {
    Support.APPLIED: "yes",
    Support.IGNORED: "no effect",
    Support.LATER: "not yet",
    Support.REFUSED: "no",
}


def rows_for(key: str) -> list[dict[str, object]]:
    """Return a row for each attribute whose path contains `key`, or for all if `key` is "".

    :raises NotFound: if there is no such attribute.
    """
    found = [row for path, row in TABLE.items() if _is_meant(path, key)]
    if not found:
        raise NotFound(f"Compose has no attribute `{key}`", hint="meshswarm compose support")
    return [_row(attribute) for attribute in found]


def _is_meant(path: str, key: str) -> bool:
    """Return whether `path` is the attribute `key`, or an attribute below `key`."""
    return f".{key}." in f".{path}." or not key


def _row(attribute: Attribute) -> dict[str, object]:
    return {
        "attribute": attribute.path,
        "support": _WORDS[attribute.support],
        "meaning": attribute.summary or attribute.hint,
    }


def markdown() -> str:
    """Return the attributes as a table for each part of a file, for the manual.

    Neighbouring attributes with the same support and meaning share a row.
    """
    parts: dict[str, list[str]] = {}
    for (top, support, meaning), paths in groupby(TABLE, _part_and_cells):
        names = ", ".join(f"`{path.removeprefix(f'{top}.*.')}`" for path in paths)
        parts.setdefault(top, []).append(f"| {names} | {support} | {meaning} |")
    head = "| Attribute | Works | Meaning |\n| --- | --- | --- |"
    tables = (
        f"### {f'Under `{top}`' if top else 'The file'}\n\n{head}\n" + "\n".join(lines)
        for top, lines in parts.items()
    )
    return "\n\n".join(tables) + "\n"


def _part_and_cells(path: str) -> tuple[str, str, str]:
    top, _, below = path.partition(".*.")
    row = _row(TABLE[path])
    return top if below else "", str(row["support"]), str(row["meaning"]).replace("|", "\\|")
