"""How the tests of the guide compare a page's output with that of a real run."""

import os
from pathlib import Path

import pytest

from tests.support import guide
from tests.support.guide import Reader
from tests.support.shown_output import fitted, missing, screen

NODES = """\
NAME  ROLE     STATE  TASKS
a     manager  down   2
b     leader   ready  5
"""


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("first\n...\nlast", "first\nsecond\nlast"),
        ("first\nlast", "warning: the host is slow\nfirst\nsecond\nlast\nmore"),
        ("one sentence on\n  two lines", "one\nsentence on two lines"),
        ("back in about 17 s, and", "back in about 2 min 5 s, and"),
        ("took 900 ms for 1.5 MiB (for 1m5s)", "took 1.2 s for 20 KiB (for 22s)"),
        ("the backup of 2030-01-31 04:00:07.", "the backup of 2027-12-01 23:59:59."),
        ("install 0.6.0.dev0-eae6b9a9f9", "install 0.6.1-0123456789"),
        ("at 12:59 +01 on a", "at 04:00 GMT on a"),
        ("[05/Jan/2027 11:56:25]", "[28/Feb/2028 01:00:00]"),
        (" at\n------\n(1 row)", "   at\n----------\n(20 rows)"),
        ("1 problem", "2 problems"),
        ("replaced-7tq2mc r3s5e6huec7jq eae6b9a9f9", "replaced-abcdef kqlmnopqrstuv 0123456789"),
        ("runs on a, not on n1", "runs on c, not on n3"),
        (NODES, "NAME ROLE STATE TASKS\na leader ready 0\nb manager ready 1\nc manager down 9"),
    ],
)
def test_what_varies_between_runs_does_not_count(shown: str, printed: str) -> None:
    assert [] == missing(shown, printed)


@pytest.mark.parametrize(
    ("shown", "printed", "absent"),
    [
        ("first\n...\nlast", "last\nfirst", "last"),
        ("twice\ntwice", "twice", "twice"),
        ("all is well", "not all is well: 1 problem", "all is well"),
        ("blog survives", "blog does not survive", "blog survives"),
        ("has 3 replicas", "has no replicas", "has 3 replicas"),
        (NODES, NODES.replace("down", "ready"), "a     manager  down   2"),
    ],
)
def test_other_words_or_another_order_count(shown: str, printed: str, absent: str) -> None:
    assert [absent] == missing(shown, printed)


def test_a_screen_keeps_only_the_last_state_of_progress() -> None:
    erased = "\r\x1b[2K\x1b[1A\x1b[2K"
    written = f"begin\r\n\x1b[?25lweb 0/3\r\n0 of 3{erased}web 3/3  \r\n\x1b[1m3 of 3\x1b[0m\r\n"
    assert "begin\nweb 3/3\n3 of 3\n" == screen(written)


def test_a_long_line_fits_the_page_and_still_matches() -> None:
    printed = f"NAME  STATE\n{'word ' * 20}end\n"
    assert [11, 74, 28] == list(map(len, fitted(printed).splitlines()))
    assert [] == missing(fitted(printed), printed)


PAGE = """\
# Page

## 1. Ask

```
read -p 'Go on? [y/N] ' answer; echo "$answer at shop.example.org"
```
{}
The end.
"""
SHOWN = "\n```text\nGo on? [y/N] y\ny at shop.example.org\n```\n"


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a file that takes the place of the guide's first page."""
    file = tmp_path / "start.md"
    monkeypatch.setattr(guide, "DOCS", tmp_path)
    monkeypatch.setattr(guide, "read_pages", lambda: {"start": file.read_text()})
    monkeypatch.delenv("REWRITE", raising=False)
    return file


@pytest.mark.parametrize("shown", ["", "\n```text\n```\n", "\n```text\nsomething else\n```\n"])
def test_a_reader_refuses_other_output_unless_it_is_to_save_it(
    page: Path, shown: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = Reader(page.parent, {"PATH": os.defpath}, {"example.org": "guided.test"})
    page.write_text(PAGE.format(shown))
    with pytest.raises(AssertionError, match="the output differs"):
        reader.follow("start", "Ask")
    monkeypatch.setenv("REWRITE", "1")
    reader.follow("start", "Ask")
    assert PAGE.format(SHOWN) == page.read_text()
    monkeypatch.delenv("REWRITE")
    assert "Go on? [y/N] y\ny at shop.guided.test\n" == reader.follow("start", "Ask")
