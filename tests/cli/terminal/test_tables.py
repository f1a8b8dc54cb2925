"""Tables on a terminal: what fits beside each other, what stands below, and that nothing is cut."""

import pytest
from attrs import evolve

from meshswarm.cli.terminal.output import Column, cell
from meshswarm.cli.terminal.tables import Fit, fit, hanging, style_of, table_text, wrapped_message

COLUMNS = (
    Column("NAME", "name", is_kept=True),
    Column("NODE", "node", is_kept=True),
    Column("STATE", "state", is_kept=True),
    Column("IMAGE", "image"),
    Column("SINCE", "since"),
    Column("MESSAGE", "message", is_note=True),
)
LONG = "registry.example.com/shop/api:2026-12-18"
ROWS = [
    ["shop_api.1", "n3", "running", LONG, "1m", "-"],
    ["shop_api.1", "n1", "rejected", LONG, "6m", "Minimum memory limit allowed is 6MB"],
]


def lines(width: int, *, keep_all: bool = False) -> list[str]:
    return table_text(COLUMNS, ROWS, width, keep_all=keep_all).plain.split("\n")


def test_a_wide_terminal_shows_all_in_a_line_for_each_row() -> None:
    assert fit(COLUMNS, ROWS, 200) == Fit(beside=(0, 1, 2, 3, 4, 5))
    assert len(lines(200)) == 3
    assert lines(200)[2].endswith("6m     Minimum memory limit allowed is 6MB")


def test_sentences_move_below_their_rows_first() -> None:
    assert lines(80) == [
        "NAME        NODE  STATE     IMAGE                                     SINCE",
        f"shop_api.1  n3    running   {LONG}  1m",
        f"shop_api.1  n1    rejected  {LONG}  6m",
        "            Minimum memory limit allowed is 6MB",
    ]


def test_then_columns_are_left_out_and_narrow_ones_keep_their_place() -> None:
    assert lines(60)[:2] == ["NAME        NODE  STATE     SINCE", "shop_api.1  n3    running   1m"]


@pytest.mark.parametrize("width", range(33, 120, 7))
def test_names_nodes_and_states_are_whole_at_any_width(width: int) -> None:
    text = "\n".join(lines(width))
    assert "shop_api.1  n1    rejected" in text
    assert "…" not in text
    wider = [line for line in lines(width) if len(line) > width]
    assert [] == wider


def test_a_wide_listing_has_below_what_has_no_space_beside() -> None:
    assert lines(60, keep_all=True)[1:3] == [
        "shop_api.1  n3    running   1m",
        f"            IMAGE {LONG}",
    ]


def test_columns_without_a_value_are_left_out_unless_they_are_kept() -> None:
    rows = [["a", "-", "pending", "-", "1s", "-"]]
    assert fit(COLUMNS, rows, 200) == Fit(beside=(0, 1, 2, 4))
    assert fit(COLUMNS, [], 200) == Fit(beside=(0, 1, 2, 3, 4, 5))


def test_wide_characters_take_two_cells() -> None:
    rows = [["名前", "n1", "running", "-", "1s", "-"], ["abcd", "n1", "failed", "-", "1s", "-"]]
    first, second = table_text(COLUMNS, rows, 80).plain.split("\n")[1:]
    assert first.index("n1") == second.index("n1") - 2


@pytest.mark.parametrize(
    ("text", "style"),
    [
        ("failed", "red"),
        ("running, unhealthy", "red"),
        ("2/3", "yellow"),
        ("2/3 (updating)", "yellow"),
        ("3/3", ""),
        ("0.2/1.5 ms", ""),
        ("shop_api.1", ""),
    ],
)
def test_states_and_missing_replicas_have_colours(text: str, style: str) -> None:
    assert style == style_of(text)


def test_a_table_whose_columns_are_all_too_wide_keeps_the_first() -> None:
    columns = [evolve(column, is_kept=False) for column in COLUMNS]
    assert fit(columns, ROWS, 3).beside == (0,)


def test_words_without_space_go_on_below_themselves() -> None:
    assert hanging("12:00  n3  ", "down: nothing was heard from it for 4 s", 40) == (
        "12:00  n3  down: nothing was heard from\n           it for 4 s"
    )
    assert hanging("12:00  n3  ", "ready", 40) == "12:00  n3  ready"
    assert hanging("12:00  n3  ", "", 40) == "12:00  n3"


def test_a_message_is_wrapped_between_its_commands() -> None:
    line = "  except: the address may stay; use `meshswarm entry dns` or `meshswarm entry enable`"
    assert wrapped_message(line, 48).splitlines() == [
        "  except: the address may stay; use",
        "  `meshswarm entry dns` or",
        "  `meshswarm entry enable`",
    ]


def test_orders_to_a_terminal_in_a_message_are_left_out() -> None:
    assert cell("\x1b[31mfatal:\x1b[0m\tno \x07disk\x00") == "fatal: no disk"
