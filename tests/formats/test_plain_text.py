"""Text from containers loses what a terminal would obey."""

import unicodedata

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.formats.wording import plain_line, plain_text


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("\x1b]0;TITLE\x07", "TITLE"),
        ("\x1b]8;;http://a\x1b\\b", ";http://ab"),
        ("\x1b[31mred\x1b[0m \x9b2J", "red "),
        ("good\rbad\x08\x00", "good bad"),
        ("a\r\n\tb", "a\n\tb"),
        ("\u202eGröße 日本", "Größe 日本"),
    ],
)
def test_sequences_go_and_words_stay(text, plain):
    assert plain == plain_text(text)


@given(st.text(st.sampled_from("\x1b[]\\0;m\x07\x9b\x9d\r\n") | st.characters()))
def test_no_control_character_is_left_in_a_line(text):
    assert [] == [
        character for character in plain_line(text) if unicodedata.category(character) == "Cc"
    ]
