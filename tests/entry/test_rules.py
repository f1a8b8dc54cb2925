"""Rules are written again for Traefik 3, and name every host that they can match."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.entry.rules import parse_rule
from meshswarm.errors import Invalid


@pytest.mark.parametrize(
    ("written", "text"),
    [
        ('host("Shop.Test.")', "Host(`shop.test`)"),
        ("Host(`a`,`b`)&&!Path(`/x`)", "(Host(`a`) || Host(`b`)) && !Path(`/x`)"),
        ("Headers(`k`, `v`) || Query(`a=1`)", "Header(`k`, `v`) || (Query(`a`, `1`))"),
        ("Host(`*.a.test`)", r"HostRegexp(`^[^.]+\.a\.test$`)"),
        (r"PathRegexp(`\p{L}{2,3}`)", r"PathRegexp(`\p{L}{2,3}`)"),
    ],
)
def test_a_rule_is_written_for_traefik_3(written: str, text: str) -> None:
    assert text == parse_rule(written).text


@pytest.mark.parametrize(
    ("written", "words"),
    [
        ("Host('a')", "has ' where a value in backticks should be"),
        ("Host(`a`", r"ends where \) should be"),
        ("Hots(`a`)", "has Hots where a matcher"),
        ("Host(`a`) /* */", "or the end should be"),
        ("Host(``)", "is not a host name"),
        ('Path("`) || Host(`b")', "without backticks"),
        ("HostRegexp(`{any:.+}`)", "placeholder of Traefik 2"),
        ("(" * 1_000, "nested more than"),
    ],
)
def test_a_fault_is_named(written: str, words: str) -> None:
    with pytest.raises(Invalid, match=words):
        parse_rule(written)


RULES = st.recursive(
    st.sampled_from(["Host(`a`)", "Host(`b`, `c`)", "Path(`/`)", "Path(`/other`)"]),
    lambda inner: st.builds(
        str.format, st.sampled_from(["{} && {}", "{} || {}", "!{}", "({})"]), inner, inner
    ),
    max_leaves=8,
)


def matches(rule: str, host: str) -> bool:
    for old, new in (("`", "'"), ("&&", "and"), ("||", "or"), ("!", "not ")):
        rule = rule.replace(old, new)
    return bool(eval(rule, {"Host": lambda *names: host in names, "Path": "/".__eq__}))


@given(RULES, st.sampled_from("abcd"))
def test_a_rule_keeps_its_meaning_and_hides_no_host(written: str, host: str) -> None:
    rule = parse_rule(written)
    assert matches(written, host) == matches(rule.text, host)
    assert rule.is_open or host in rule.hosts or not matches(written, host)


@given(st.lists(st.sampled_from([*'()`",!\\=a ', "Host(", "Query(", "&&"]) | st.text(max_size=2)))
def test_any_text_is_read_or_refused(pieces: list[str]) -> None:
    with suppress(Invalid):
        parse_rule("".join(pieces))
