"""Decide which parts of the release gate are still to run, and whether a tree is fit for release.

A part counts only for the source tree that it ran on. `ledger.py` keeps the outcomes.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from tools.suite.report import clock

COMMAND = "python3 tools/run.py test --release"


@dataclass(frozen=True)
class Outcome:
    """How the last run of a part on one source tree ended."""

    has_passed: bool
    wall_s: float
    failures: int
    """The number of its runs on that tree that have failed."""


Outcomes = Mapping[str, Outcome]
"""The outcomes on one source tree, by the name of the part."""


def after(before: Outcome | None, code: int, wall_s: float) -> Outcome:
    """Return the outcome of a part that has just ended with this exit code."""
    return Outcome(code == 0, wall_s, (before.failures if before else 0) + (code != 0))


def named(names: Sequence[str], words: Sequence[str]) -> list[str]:
    """Return the names that the words select, or all without words. `long` selects each `long-*`.

    :raises ValueError: if a word selects no name.
    """

    def selects(word: str, name: str) -> bool:
        return f"{name}-".startswith(f"{word}-")

    for word in words:
        if not any(selects(word, name) for name in names):
            raise ValueError(f"there is no part `{word}`; the parts are: {', '.join(names)}")
    return [name for name in names if not words or any(selects(word, name) for word in words)]


def pending(names: Iterable[str], outcomes: Outcomes) -> list[str]:
    """Return the names of the parts that have not passed."""
    return [name for name in names if name not in outcomes or not outcomes[name].has_passed]


def listing(names: Sequence[str], outcomes: Outcomes, tree: str) -> list[str]:
    """Return a line with the state of each part, and last the verdict on the tree."""
    width = max(map(len, names))
    lines = [f"{name:<{width}}  {_state(outcomes.get(name))}" for name in names]
    if left := pending(names, outcomes):
        count = f"{len(left)} of {len(names)} parts have not passed"
        return [*lines, f"run: tree {tree} is NOT fit for release: {count}; continue: {COMMAND}"]
    verdict = f"run: tree {tree} is fit for release: all {len(names)} parts have passed"
    repeated = ", ".join(name for name in names if outcomes[name].failures)
    return [*lines, f"{verdict}, but these failed first: {repeated}" if repeated else verdict]


def _state(outcome: Outcome | None) -> str:
    if outcome is None:
        return "not run"
    if not outcome.has_passed:
        return f"FAILED after {clock(outcome.wall_s)}"
    earlier = f"; failed runs before: {outcome.failures}" if outcome.failures else ""
    return f"passed in {clock(outcome.wall_s)}{earlier}"
