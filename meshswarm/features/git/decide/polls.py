"""Decide which results of polls are worth a log entry, and when failed work is repeated."""

import re

from meshswarm.formats.text_codes import OF_STACK
from meshswarm.model.git import MAX_TEXT, GitSource, SyncOutcome
from meshswarm.store.topics.git import Found, RecordPoll
from meshswarm.store.view import View

MEND_AFTER_S = 5.0
"""How long drift stays untouched, so that a command with several steps can end first."""

DENIED_S = 60.0
"""The least pause once a login has stopped working. Servers ban hosts that fail too often."""

FIRST_RETRY_S, LAST_RETRY_S = 2.0, 300.0

_NUMBERS = re.compile(r"[\d.]+")


def is_same_reason(one: str, other: str) -> bool:
    """Return whether two reasons differ at most in numbers, such as times and addresses."""
    return _NUMBERS.sub("", one) == _NUMBERS.sub("", other)


def result_of(source: GitSource, found: Found | None) -> RecordPoll:
    """Return the command that records a poll. If a stack was not loaded, `trouble` says why."""
    trouble = ""
    if found is not None and found.unread:
        name = found.unread[0]
        trouble = (OF_STACK.format(name=name) + found.readings[name].reason)[:MAX_TEXT]
        if source.is_read and (found.commit, found.unread) == (source.commit, source.unread):
            found = None
    return RecordPoll(
        name=source.name, edition=source.edition, asked=source.asked, found=found, trouble=trouble
    )


def is_news(source: GitSource, poll: RecordPoll) -> bool:
    """Return whether the poll has found a change, or somebody waits for its result."""
    is_awaited = poll.asked > source.answered
    return is_awaited or poll.found is not None or not is_same_reason(source.trouble, poll.trouble)


def retry_after_s(failures: int) -> float:
    """Return the pause after this many failures in a row."""
    return min(LAST_RETRY_S, FIRST_RETRY_S * 2.0 ** min(failures - 1, 10))


def is_behind_another(view: View, source: GitSource, stack: str) -> bool:
    """Return whether a stack that the source lists before this one has yet to be deployed."""
    names = [folder.stack for folder in source.spec.folders]
    rows = filter(None, map(view.git_stacks.get, names[: names.index(stack)]))
    return any(row.outcome is SyncOutcome.PENDING or row.name in source.unread for row in rows)
