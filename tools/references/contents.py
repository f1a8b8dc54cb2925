"""The manual's table of contents, as `meshswarm help` lists it."""

from meshswarm.cli.manual import PARTS, read_pages, summary


def markdown() -> str:
    """Return a table of the pages for each part of the manual."""
    pages = read_pages()
    return "\n".join(
        f"## {part}\n\n| Page | Topic |\n| --- | --- |\n"
        + "".join(f"| [{name}]({name}.md) | {summary(pages[name])} |\n" for name in names)
        for part, names in PARTS.items()
    )
