"""Which pages of the manual have a reference, and what they contain now.

The part of a page above the reference is written by hand.
"""

from collections.abc import Callable
from pathlib import Path

from meshswarm.cli.stacks import compose
from tools.references import (
    commands,
    contents,
    json_keys,
    limits,
    metrics,
    problems,
    settings,
    tables,
)

DOCS = Path(__file__).parents[2] / "meshswarm" / "docs"

GENERATED: dict[Path, Callable[[], str]] = {
    DOCS / "commands.md": commands.markdown,
    DOCS / "contents.md": contents.markdown,
    DOCS / "attributes.md": compose.markdown,
    DOCS / "json.md": json_keys.markdown,
    DOCS / "limits.md": limits.markdown,
    DOCS / "metrics.md": metrics.markdown,
    DOCS / "problems.md": problems.markdown,
    DOCS / "settings.md": settings.markdown,
    DOCS / "tables.md": tables.markdown,
}


def renewed(page: Path) -> str:
    """Return the page with a reference that is up to date.

    The reference begins at its first heading; a page without that heading gets it at its end.
    """
    reference = GENERATED[page]()
    heading = reference.partition("\n")[0]
    by_hand = page.read_text(encoding="utf-8").partition(f"{heading}\n")[0]
    return f"{by_hand.rstrip()}\n\n{reference.rstrip()}\n"
