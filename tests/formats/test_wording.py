"""The formats of sizes, durations and lists of names, at the bounds of their units."""

import pytest

from meshswarm.formats.wording import age, first_few, listed, seconds, size, span


@pytest.mark.parametrize(
    ("count", "binary", "in_mb"),
    [
        (0, "0 B", "0.0 MB"),
        (1_000, "1000 B", "0.0 MB"),
        (1_024, "1.0 KiB", "0.0 MB"),
        (4_400_000, "4.2 MiB", "4.4 MB"),
        (310 << 30, "310 GiB", "332860.0 MB"),
        (1 << 40, "1.0 TiB", "1099511.6 MB"),
    ],
)
def test_sizes(count, binary, in_mb):
    assert (size(count), size(count, in_mb=True)) == (binary, in_mb)


@pytest.mark.parametrize(
    ("ms", "in_sentence", "short"),
    [
        (-5, "0 s", "0.0s"),
        (820, "0.82 s", "0.8s"),
        (1_540, "1.5 s", "1.5s"),
        (9_999, "10 s", "10.0s"),
        (42_000, "42 s", "42.0s"),
        (119_400, "119 s", "1m59s"),
        (119_600, "2 min", "1m59s"),
        (185_000, "3 min 5 s", "3m05s"),
        (7_200_000, "2 h", "2h"),
        (7_500_000, "2 h 5 min", "2h05m"),
        (76 * 3_600_000, "3 d 4 h", "76h"),
    ],
)
def test_durations(ms, in_sentence, short):
    assert (span(ms), span(ms, short=True)) == (in_sentence, short)
    assert seconds(ms / 1_000) == in_sentence


def test_an_age_has_only_its_largest_unit():
    ages = [age(1_000, now_ms) for now_ms in (0, 60_999, 61_000, 7_200_000, 200_000_000)]
    assert ages == ["0s", "59s", "1m", "1h", "2d"]


@pytest.mark.parametrize(
    ("names", "whole", "few"),
    [
        ("", "", ""),
        ("a", "a", "a"),
        ("ab", "a and b", "a, b"),
        ("abcd", "a, b, c and d", "a, b and 2 more"),
    ],
)
def test_lists_of_names(names, whole, few):
    assert (listed(list(names)), first_few(list(names), 2)) == (whole, few)
