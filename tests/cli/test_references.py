"""The references of the manual are generated from the code."""

from pathlib import Path

import pytest

from meshswarm.cli.stacks.compose import markdown
from meshswarm.compose.attributes.table import TABLE
from tools.references.pages import GENERATED, renewed
from tools.references.source import fields_of, keys_of


@pytest.mark.parametrize("page", GENERATED, ids=lambda page: page.stem)
def test_a_reference_is_up_to_date(page: Path) -> None:
    if page.read_text() != renewed(page):
        pytest.fail(f"{page.name} is out of date: run `python3 tools/run.py references`")


def test_every_compose_attribute_has_a_row() -> None:
    rows = [line for line in markdown().splitlines() if line.startswith("| `")]
    assert sum(len(row.split(" | ")[0].split(", ")) for row in rows) == len(TABLE)


def _inner() -> dict[str, int]:
    return {"a": 1}


def _outer() -> list[dict[str, int]]:
    return [{**_inner(), "b": 2}]


def test_keys_are_read_off_the_source_with_those_of_other_functions() -> None:
    assert keys_of(_outer) == ["a", "b"]


class _Fields:
    """A class."""

    first: int
    """Its text,
    in two lines."""
    second: str = ""


def test_fields_are_read_off_the_source_with_their_texts() -> None:
    assert fields_of(_Fields) == {"first": "Its text, in two lines.", "second": ""}


def test_the_limits_of_include_and_extends_are_listed() -> None:
    [page] = [renewed(page) for page in GENERATED if page.stem == "limits"]
    assert "| Entries of `include` in a project | 1,000 |" in page
    assert "| Levels of `extends` | 100 |" in page
