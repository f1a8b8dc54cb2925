"""Arguments of the form NAME=VALUE say which part of them is wrong."""

import pytest
import typer

from meshswarm.cli.terminal.key_value_options import split_count, split_pair


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("demo_web=-1", "N cannot be negative"),
        ("demo_web=-0", "N cannot be negative"),
        ("demo_web", "`=N` is missing"),
        ("=3", "SERVICE is missing"),
        ("demo_web=", "N must be a whole number"),
        ("demo_web=3.5", "N must be a whole number"),
        ("demo_web=²", "N must be a whole number"),
    ],
)
def test_a_number_of_replicas_that_cannot_be_says_why(text: str, why: str) -> None:
    with pytest.raises(typer.BadParameter) as raised:
        split_count(text, "SERVICE=N", "SERVICE=N")
    assert raised.value.message == f"{text!r} is not SERVICE=N: {why}"


def test_a_number_with_thousands_of_digits_is_refused_like_any_other() -> None:
    with pytest.raises(typer.BadParameter, match="N is too large"):
        split_count(f"demo_web={'9' * 5_000}", "SERVICE=N", "--scale")


def test_a_number_that_starts_at_one() -> None:
    assert split_count("gpu=2", "KIND=NUMBER", "--x", least=1, most=4) == ("gpu", 2)
    for text in ("gpu=0", "gpu=-2", "gpu=5"):
        with pytest.raises(typer.BadParameter, match="NUMBER must be from 1 to 4"):
            split_count(text, "KIND=NUMBER", "--x", least=1, most=4)


def test_a_value_may_be_empty_and_have_equals_signs() -> None:
    assert split_pair("A=", "NAME=VALUE", "--x") == ("A", "")
    assert split_pair("A=b=c", "NAME=VALUE", "--x") == ("A", "b=c")
