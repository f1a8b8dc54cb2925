"""A secret line comes from an argument or from standard input, and no terminal shows it."""

import io
import os
import pty
import subprocess
import sys

import pytest

from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.errors import Invalid
from meshswarm.formats.pasted_line import CONTEXT, LINE_LENGTH_MAX, encode

LINE = encode(CONTEXT, b"payload")


def given(monkeypatch: pytest.MonkeyPatch, raw: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(raw)))


def test_the_argument_holds_the_line_or_names_standard_input(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    given(monkeypatch, f"{LINE[:10]}\n{LINE[10:]}\n".encode())
    assert payload_of(LINE, CONTEXT) == b"payload"
    assert payload_of("-", CONTEXT) == b"payload"


@pytest.mark.parametrize("raw", [b"\xff\xfe\x00", b"\n" * 10_000_000], ids=["binary", "blank"])
def test_other_input_is_refused(monkeypatch: pytest.MonkeyPatch, raw: bytes) -> None:
    given(monkeypatch, raw)
    with pytest.raises(Invalid, match="this is not a client context"):
        payload_of("-", CONTEXT)


def test_a_terminal_does_not_show_the_longest_line() -> None:
    payload = b"x" * (LINE_LENGTH_MAX * 3 // 4 - 10)
    ours, theirs = pty.openpty()
    script = (
        "from meshswarm.cli.terminal.pasted_argument import payload_of\n"
        "from meshswarm.formats.pasted_line import CONTEXT\n"
        "print(len(payload_of('-', CONTEXT)))"
    )
    with subprocess.Popen(
        [sys.executable, "-c", script],
        stdin=theirs,
        stdout=subprocess.PIPE,
        stderr=theirs,
        start_new_session=True,
    ) as process:
        os.close(theirs)
        shown = b""
        while b"(it is not shown): " not in shown:
            shown += os.read(ours, 1_000)
        os.write(ours, encode(CONTEXT, payload).encode() + b"\n")
        out, _ = process.communicate(timeout=60)
        shown += os.read(ours, 10_000)
    os.close(ours)
    assert int(out) == len(payload)
    assert b"msc1-" not in shown
    assert shown.startswith(b"Paste the client context and press Enter")


def test_empty_input_says_what_was_expected_there(monkeypatch: pytest.MonkeyPatch) -> None:
    given(monkeypatch, b"")
    with pytest.raises(Invalid, match="needs the client context on standard input"):
        payload_of("-", CONTEXT)
