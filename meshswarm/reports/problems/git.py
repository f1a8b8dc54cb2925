"""Find the problems of git sources, and of the stacks that follow them."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.formats.wording import plain_line
from meshswarm.model.git import GitStack, SyncOutcome, summary_of
from meshswarm.reports.git import drift_line, outcome_remark, reason_line
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.lookups.git import is_followed
from meshswarm.store.view import View

PATIENCE_MS = 300_000
"""How long a source may be unreadable, a commit may wait, or drift may last, without an alert."""


def of_git(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield each bad commit, and each other trouble of the sources that are followed."""
    for row in view.git_stacks.values():
        if row.outcome.is_bad:
            yield evolve(_of_commit(Code.COMMIT_FAILED, row), occurrence=row.commit.id)
    for problem in _lasting(view):
        yield evolve(problem, is_due=now_ms - problem.since_ms >= PATIENCE_MS)


def _lasting(view: View) -> Iterator[Problem]:
    followed = {
        name: git_source
        for name, git_source in view.git_sources.items()
        if is_followed(view, git_source)
    }
    for name, source in followed.items():
        if source.trouble:
            said, why = f"git source {name} cannot be read", reason_line(source.trouble)
            yield Problem(Code.GIT_UNREADABLE, name, said, why, since_ms=source.trouble_since_ms)
    for row in (stack for stack in view.git_stacks.values() if stack.source in followed):
        if row.outcome is SyncOutcome.PENDING and row.reason and not followed[row.source].trouble:
            yield _of_commit(Code.COMMIT_WAITS, row)
        if row.drift and not row.held_by:
            yield Problem(
                Code.DRIFT,
                row.name,
                f"stack {row.name} differs from git source {row.source}",
                "; ".join(drift_line(*pair) for pair in sorted(row.drift.items())),
                since_ms=min(drift.at_ms for drift in row.drift.values()),
                app=row.name,
            )


def _of_commit(code: Code, row: GitStack) -> Problem:
    state = "waits" if code is Code.COMMIT_WAITS else "does not run"
    why = (outcome_remark(row).text, plain_line(summary_of(row.reason)))
    said = f"the last commit of stack {row.name} {state}"
    return Problem(
        code, row.name, said, ": ".join(filter(None, why)), since_ms=row.since_ms, app=row.name
    )
