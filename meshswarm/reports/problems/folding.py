"""Fold the problems under their causes, with one line for each app."""

from collections.abc import Iterator, Sequence

from attrs import frozen

from meshswarm.reports.explain.group_words import writes_in_words
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import rank_of
from meshswarm.reports.problems.problem import Problem

_UNPROTECTED = (Code.STANDBY_MISSING, Code.STANDBY_BEHIND, Code.STANDBY_COPYING, Code.STANDBY_AWAY)


@frozen
class Hit:
    """The effects of one cause on one app."""

    lead: Problem
    """The effect that says best whether the app works."""
    others: tuple[Problem, ...]

    @property
    def besides(self) -> str:
        """Return a clause about lost writes, copies and takeovers that `lead` omits; else ""."""
        losses = [problem.lost_ms for problem in self.others if problem.is_loss]
        clauses = []
        if losses and not self.lead.is_loss:
            most_ms = None if None in losses else max(filter(None, losses), default=0)
            clauses.append(f"lost {writes_in_words(most_ms)}")
        if self.lead.code is Code.RECOVERED and any(x.code in _UNPROTECTED for x in self.others):
            clauses.append("lacks a standby")
        if any(problem.code is Code.TAKEOVER_RUNNING for problem in self.others):
            clauses.append("is about to fail over")
        return f"it {', and '.join(clauses)}" if clauses else ""

    def __str__(self) -> str:
        return "; ".join(filter(None, (self.lead.sentence, self.besides)))


@frozen
class Fold:
    """A problem without a cause, and all that follows from it, the worst first."""

    cause: Problem
    effects: tuple[Problem, ...] = ()

    @property
    def hits(self) -> list[Hit]:
        """Return the effects on each app, the worst first. Advice is left out."""
        by_app: dict[str, list[Problem]] = {}
        for problem in self.effects:
            if problem.app and (problem.is_trouble or problem.code is Code.RECOVERED):
                by_app.setdefault(problem.app, []).append(problem)
        ordered = (sorted(some, key=_telling) for some in by_app.values())
        return [Hit(lead, tuple(others)) for lead, *others in ordered]


def _telling(problem: Problem) -> tuple[bool, bool]:
    """Sort first what says whether the app works, and then its lost writes."""
    return problem.is_loss or problem.code in _UNPROTECTED, not problem.is_loss


def folded(problems: Sequence[Problem]) -> list[Fold]:
    """Return the problems under their first causes. The fold with the worst problem comes first.

    A problem whose cause is not among these stands for itself.
    """
    by_key = {problem.key: problem for problem in reversed(problems)}
    effects: dict[int, list[Problem]] = {}
    roots = []
    for problem in problems:
        *_, root = problem, *causes_of(problem, by_key)
        if root is problem:
            roots.append(problem)
        else:
            effects.setdefault(id(root), []).append(problem)
    folds = [Fold(problem, tuple(effects.get(id(problem), ()))) for problem in roots]
    return sorted(folds, key=_worst)


def _worst(fold: Fold) -> tuple[int, int, str]:
    return min(map(rank_of, (fold.cause, *(problem for problem in fold.effects if problem.app))))


def causes_of(problem: Problem, by_key: dict[str, Problem]) -> Iterator[Problem]:
    """Yield the problem's cause, then the cause of that, and so on."""
    while problem.cause in by_key:
        problem = by_key[problem.cause]
        yield problem
