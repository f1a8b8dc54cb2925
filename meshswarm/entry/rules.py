"""Read the rule of a Traefik router, to learn which hosts it can match.

Traefik gets the rule as this module writes it again, so that both read it in the same way. Rules of
Traefik 2 become rules of Traefik 3.
"""

import json
import re
from collections.abc import Iterator
from itertools import chain, islice, product

from attrs import Factory, evolve, frozen

from meshswarm.errors import Invalid

MAX_RULE = 8_192
MAX_DEPTH = 20
_MAX_CASES = 256

_TOKEN = re.compile(r'`[^`]*`|"(?:[^"\\]|\\.)*"|&&|\|\||[A-Za-z]+|\S')
_HOST = re.compile(r"(\*\.)?[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_PRIVATE_ENDING = re.compile(
    r"[0-9]+|alt|arpa|corp|example|home|internal|intranet|invalid|lan|local|localdomain|localhost"
    r"|onion|private|test"
)
"""The last labels of IP addresses, of reserved names (RFC 6761), and of usual private ones."""

_PLACEHOLDER = re.compile(r"(?<!\\[pPx])\{[A-Za-z_][\w-]*[:}]")

_OF_ONE = ("ClientIP", "Host", "HostRegexp", "Method", "Path", "PathPrefix", "PathRegexp")
"""The matchers with one argument. Traefik 2 took several, as alternatives."""

_MATCHERS = {
    **{
        matcher.lower(): matcher
        for matcher in (*_OF_ONE, "Header", "HeaderRegexp", "Query", "QueryRegexp")
    },
    "headers": "Header",
    "headersregexp": "HeaderRegexp",
    "hostheader": "Host",
}


@frozen
class Rule:
    """A rule in the syntax of Traefik 3."""

    text: str
    hosts: frozenset[str] = frozenset()
    """The host names and wildcards that the rule asks for."""
    is_open: bool = True
    """Whether the rule may also match hosts that are not in `hosts`."""
    cases: frozenset[str] = Factory(lambda self: frozenset({self.text}), takes_self=True)
    """The alternatives of the rule, multiplied out unless there would be too many."""


def parse_rule(text: str) -> Rule:
    """Read a rule. Raises `Invalid` with a sentence about its first fault."""
    if len(text) > MAX_RULE:
        raise Invalid(f"its rule is longer than {MAX_RULE} characters")
    reader = _Reader(text)
    rule = reader.any_of(0)
    reader.expect("")
    return rule


def host_name(text: str) -> str:
    """Return a host name or wildcard in its usual form. Raises `Invalid` for any other text."""
    name = text.strip().lower().removesuffix(".")
    if len(name) > 253 or not _HOST.fullmatch(name):
        raise Invalid(f"`{text:.80}` is not a host name such as shop.example.org or *.example.org")
    return name


def is_wildcard(name: str) -> bool:
    """Return whether the name stands for all hosts one level below a domain."""
    return name.startswith("*.")


def is_public(name: str) -> bool:
    """Return whether a host name or wildcard can be in the public DNS."""
    domain, _, ending = name.removeprefix("*.").rpartition(".")
    return bool(domain) and not _PRIVATE_ENDING.fullmatch(ending)


def wildcard_over(name: str) -> str:
    """Return the wildcard that covers this name."""
    return f"*.{name.partition('.')[2]}"


class _Reader:
    """Reads by recursive descent. `!` binds most tightly, then `&&`, then `||`."""

    def __init__(self, text: str) -> None:
        self._left: list[str] = ["", *reversed(_TOKEN.findall(text))]

    def any_of(self, depth: int) -> Rule:
        parts = [self._all_of(depth)]
        while self._takes("||"):
            parts.append(self._all_of(depth))
        return _either(parts)

    def expect(self, token: str) -> None:
        if not self._takes(token):
            raise self._fault(token or "&&, || or the end")

    def _all_of(self, depth: int) -> Rule:
        parts = [self._one(depth)]
        while self._takes("&&"):
            parts.append(self._one(depth))
        return _both(parts)

    def _one(self, depth: int) -> Rule:
        if depth > MAX_DEPTH:
            raise Invalid(f"its rule is nested more than {MAX_DEPTH} deep")
        if self._takes("!"):
            inner = self._one(depth + 1).text
            return Rule(inner[1:] if inner.startswith("!") else f"!{inner}")
        if self._takes("("):
            rule = self.any_of(depth + 1)
            self.expect(")")
            return _bracketed(rule)
        if self._left[-1].lower() not in _MATCHERS:
            raise self._fault("a matcher such as Host or PathPrefix")
        name = _MATCHERS[self._left.pop().lower()]
        self.expect("(")
        values = [self._value()]
        while self._takes(","):
            values.append(self._value())
        self.expect(")")
        if name in _OF_ONE and len(values) > 1:
            return _bracketed(_either([_matcher(name, value) for value in values]))
        return _matcher(name, *values)

    def _value(self) -> str:
        token = self._left[-1]
        if len(token) < 2 or token[0] not in '`"':
            raise self._fault("a value in backticks")
        try:
            value: str = token[1:-1] if token[0] == "`" else json.loads(token)
        except ValueError:
            raise self._fault("a value in backticks") from None
        if "`" in value or not value.isprintable():
            raise self._fault("a value without backticks and control characters")
        self._left.pop()
        return value

    def _takes(self, token: str) -> bool:
        return self._left[-1] == token and self._left.pop() == token

    def _fault(self, expected: str) -> Invalid:
        found = f"has {self._left[-1]:.40}" if self._left[-1] else "ends"
        return Invalid(f"its rule {found} where {expected} should be")


def _matcher(name: str, *values: str) -> Rule:
    if name == "Host":
        host = host_name(values[0])
        pattern = f"HostRegexp(`^[^.]+{re.escape(host[1:])}$`)"
        plain = Rule(f"Host(`{host}`)", frozenset({host}), is_open=False)
        return evolve(plain, text=pattern) if is_wildcard(host) else plain
    if name in _OF_ONE and _PLACEHOLDER.search(values[0]):
        raise Invalid(
            f"`{values[0]:.60}` has a placeholder of Traefik 2: "
            "write a regular expression in HostRegexp or PathRegexp"
        )
    if name == "Query" and "=" in values[0]:
        pairs = (value.partition("=")[::2] for value in values)
        return _bracketed(_both([_matcher(name, *pair) for pair in pairs]))
    return Rule(f"{name}({', '.join(f'`{value}`' for value in values)})")


def _either(parts: list[Rule]) -> Rule:
    rule = _joined(" || ", parts, is_open=any(part.is_open for part in parts))
    return _with_cases(rule, chain.from_iterable(part.cases for part in parts))


def _both(parts: list[Rule]) -> Rule:
    rule = _joined(" && ", parts, is_open=all(part.is_open for part in parts))
    choices = product(*(part.cases for part in parts))
    return _with_cases(rule, (" && ".join(sorted(choice)) for choice in choices))


def _with_cases(rule: Rule, cases: Iterator[str]) -> Rule:
    first = list(islice(cases, _MAX_CASES + 1))
    return rule if len(first) > _MAX_CASES else evolve(rule, cases=frozenset(first))


def _joined(operator: str, parts: list[Rule], *, is_open: bool) -> Rule:
    hosts = frozenset(host for part in parts for host in part.hosts)
    return Rule(operator.join(part.text for part in parts), hosts, is_open)


def _bracketed(rule: Rule) -> Rule:
    return evolve(rule, text=f"({rule.text})")
