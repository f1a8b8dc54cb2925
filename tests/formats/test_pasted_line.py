"""A line to paste survives terminals and mail, or its refusal says what happened to it."""

import re

import pytest

from meshswarm.errors import Invalid
from meshswarm.formats.pasted_line import CONTEXT, JOIN_TOKEN, LINE_LENGTH_MAX, Kind, decode, encode

PAYLOAD = bytes(range(200))
LINE = encode(CONTEXT, PAYLOAD)


def refusal(text: str, kind: Kind = CONTEXT) -> Invalid:
    with pytest.raises(Invalid) as refused:
        decode(kind, text)
    assert LINE[20:40] not in str(refused.value)  # the line is a secret
    return refused.value


@pytest.mark.parametrize("length", [0, 1, 2, 3, 50, 1_000])
def test_a_line_holds_its_payload_in_url_safe_characters(length: int) -> None:
    payload = (PAYLOAD * 5)[:length]
    line = encode(CONTEXT, payload)
    assert re.fullmatch(r"msc1-[A-Za-z0-9_-]+", line)
    assert decode(CONTEXT, line) == payload


def test_the_format_stays() -> None:
    assert encode(CONTEXT, b"payload") == "msc1-AAcUQTZ1cGF5bG9hZA"
    assert encode(JOIN_TOKEN, b"") == "msj1-AAAYyF6i"


def test_line_breaks_and_spaces_do_no_harm() -> None:
    wrapped = "\r\n".join(LINE[start : start + 72] for start in range(0, len(LINE), 72))
    assert decode(CONTEXT, f"  {wrapped}\n") == PAYLOAD


def test_a_cut_line_is_reported_as_cut_wherever_it_ends() -> None:
    for length in range(len("msc1-"), len(LINE)):
        assert "is incomplete" in refusal(LINE[:length]).message
    assert refusal(LINE[:100]).message == (
        f"the client context is incomplete: it has 100 of {len(LINE)} characters"
    )


def test_a_line_without_its_beginning_is_not_taken_for_something_else() -> None:
    for text in ("", "   ", LINE[1:], LINE[5:], "conf/client.toml", "msc-1", "ürgh"):
        error = refusal(text)
        assert error.message == "this is not a client context: it does not begin with `msc1-`"
        assert error.hint == "copy the whole line that `meshswarm context show --line` prints"


def test_text_after_the_line_is_reported() -> None:
    assert refusal(LINE + LINE).message == (
        f"there are {len(LINE)} more characters after the client context"
    )
    assert refusal(LINE + "A").message == "there is 1 more character after the client context"


def test_every_changed_character_is_noticed() -> None:
    for at in range(len("msc1-"), len(LINE) - 1):  # some bits of the last character mean nothing
        for other in "A", "z", "?", "é":
            if LINE[at] != other:
                refusal(LINE[:at] + other + LINE[at + 1 :])
    assert refusal(f"{LINE[:50]}?{LINE[51:]}").message == (
        "the client context is damaged: character 51 cannot be part of it"
    )
    assert refusal(f"{LINE[:50]}{LINE[51]}{LINE[50]}{LINE[52:]}").message == (
        "the client context is damaged: its checksum does not match"
    )


def test_a_line_of_another_kind_is_named() -> None:
    error = refusal(encode(JOIN_TOKEN, PAYLOAD))
    assert error.message == "this is a join token, not a client context"
    assert refusal(LINE, JOIN_TOKEN).message == "this is a client context, not a join token"


def test_a_line_of_a_newer_version_asks_for_an_upgrade() -> None:
    error = refusal(f"msc2-{LINE[5:]}")
    assert error.message == "this client context was made by a newer version of meshswarm"
    assert error.hint == "install the newer version here too"


def test_a_line_always_fits_a_terminal() -> None:
    longest = LINE_LENGTH_MAX * 3 // 4 - 10
    assert len(encode(CONTEXT, bytes(longest))) <= LINE_LENGTH_MAX
    with pytest.raises(Invalid, match=r"too large for a line to paste: \d+ of at most 4095"):
        encode(CONTEXT, bytes(longest + 10))
    assert "incomplete" not in refusal(LINE * 1_000_000).message


def test_a_join_token_is_read_from_the_whole_printed_line() -> None:
    assert decode(JOIN_TOKEN, f"  meshswarm node join {encode(JOIN_TOKEN, b'abc')}\n") == b"abc"


def test_a_context_is_read_from_the_whole_printed_line() -> None:
    line = f"meshswarm context add {encode(CONTEXT, b'abc')}\n"
    assert decode(CONTEXT, line) == b"abc"
    with pytest.raises(Invalid, match="this is a client context, not a join token"):
        decode(JOIN_TOKEN, line)
