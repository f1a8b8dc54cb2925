"""Check the form of a list of problems, as `status -o json` has it. The walker does so too."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Problem, problem_row
from meshswarm.store.view import View

Row = Mapping[str, Any]

MAX_SENTENCE = 100

_UNFINISHED = re.compile(r"^$|…|[:,;] *$|^ |  |\bNone\b|[{}]")


def judged_problems(view: View, now_ms: int) -> list[Problem]:
    """Return the problems of a view, except the lack of backups.

    Most worlds have no backups. They would never be well, and so escape the judges of that state.
    """
    return [found for found in problems_in(view, now_ms) if found.code is not Code.BACKUP_LACKING]


def rows_in(view: View, now_ms: int) -> list[Row]:
    """Return the judged problems of a view."""
    return [problem_row(problem) for problem in judged_problems(view, now_ms)]


def key_of(row: Row) -> str:
    """Return the key by which other problems name this one as their cause."""
    return f"{row['code']}/{row['subject']}"


def troubles(rows: Sequence[Row]) -> list[Row]:
    """Return the problems that keep the cluster from being well, except the lack of backups."""
    return [row for row in errors_and_warnings(rows) if row["code"] != Code.BACKUP_LACKING.label]


def errors_and_warnings(rows: Sequence[Row]) -> list[Row]:
    """Return the problems that keep `status` from saying that all is well."""
    return [row for row in rows if row["severity"] in ("error", "warning")]


def malformed(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the sentences that are cut or repeated, and the causes that lead nowhere."""
    for row in rows:
        key, sentence, chain = key_of(row), row["sentence"], _chain(row, rows)
        if len(sentence) > MAX_SENTENCE or _UNFINISHED.search(sentence):
            yield f"the sentence of {key} is not whole: {sentence!r}"
        if rows.count(row) > 1:
            yield f"{key} is listed twice"
        if cause := chain[-1]["cause"]:
            is_circle = cause in map(key_of, chain)
            yield f"the cause {cause} of {key} {'is a circle' if is_circle else 'is not listed'}"
        elif troubles([row]) and not troubles(chain[-1:]):
            yield f"{key} hides under {key_of(chain[-1])}, which is neither error nor warning"


def _chain(row: Row, rows: Sequence[Row]) -> list[Row]:
    """Return the problem and its causes, up to one whose cause is missing or known already."""
    chain, others = [row], {key_of(other): other for other in reversed(rows)}
    while (cause := others.pop(chain[-1]["cause"], None)) is not None and cause not in chain:
        chain.append(cause)
    return chain


def unfolded(rows: Sequence[Row], host: str) -> Iterator[str]:
    """Yield the errors and warnings whose first cause is not this host, the only thing wrong."""
    for row in troubles(rows):
        root = _chain(row, rows)[-1]
        if root["subject"] != host:
            yield f"only {host} is lost, but {key_of(root)} stands alone: {root['sentence']}"
