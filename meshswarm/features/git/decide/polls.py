"""Decide which results of polls are worth a log entry, and when failed work is repeated."""

import re

from meshswarm.model.git import GitSource, SyncOutcome
from meshswarm.store.topics.git import RecordPoll
from meshswarm.store.view import View

MEND_AFTER_S = 5.0
"""How long drift stays untouched, so that a command with several steps can end first."""

FIRST_RETRY_S, LAST_RETRY_S = 2.0, 300.0

_NUMBERS = re.compile(r"[\d.]+")


def is_same_reason(one: str, other: str) -> bool:
    """Return whether two reasons differ at most in numbers, such as times and addresses."""
    return _NUMBERS.sub("", one) == _NUMBERS.sub("", other)


def is_news(source: GitSource, poll: RecordPoll) -> bool:
    """Return whether the poll has found a change, or somebody waits for its result."""
    is_awaited = poll.asked > source.answered
    return is_awaited or poll.found is not None or not is_same_reason(source.trouble, poll.trouble)


def retry_after_s(failures: int) -> float:
    """Return the pause after this many failures in a row."""
    return min(LAST_RETRY_S, FIRST_RETRY_S * 2.0 ** min(failures - 1, 10))


def pending_before(view: View, source: GitSource, stack: str) -> set[str]:
    """Return the stacks that are about to be deployed, and that the source lists before this one.

    The stack may need their networks, volumes or secrets.
    """
    names = [folder.stack for folder in source.spec.folders]
    rows = filter(None, map(view.git_stacks.get, names[: names.index(stack)]))
    return {row.name for row in rows if row.outcome is SyncOutcome.PENDING and not row.reason}
