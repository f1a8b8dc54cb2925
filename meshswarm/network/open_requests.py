"""Tell from the kernel's counters whether a task is answering requests, whatever its protocol."""

import re
from collections.abc import Collection

COMMAND = ("ss", "--no-header", "--tcp", "--all", "--numeric", "--info", "--oneline")

QUIET_MS = 500
"""An answer counts as complete once the task has sent nothing for this time."""

_OPEN = ("ESTAB", "SYN-RECV", "CLOSE-WAIT")


def open_requests(listing: str, ports: Collection[int] | None, oldest_ms: int) -> int:
    """Return how many connections in the output of `COMMAND` wait for an answer, or are getting it.

    Only connections to `ports` count; None means all ports on which something listens. A connection
    on which nothing has happened for `oldest_ms` is idle.
    """
    sockets = [words for line in listing.splitlines() if len(words := line.split()) >= 5]
    listening = {_port(words) for words in sockets if words[0] == "LISTEN"}
    served = listening if ports is None else set(map(str, ports))
    return sum(
        words[0] in _OPEN and _port(words) in served and _is_busy(words, oldest_ms)
        for words in sockets
    )


def _port(words: list[str]) -> str:
    return words[3].rpartition(":")[2]


def _is_busy(words: list[str], oldest_ms: int) -> bool:
    ages = dict(re.findall(r"\blast(snd|rcv):(\d+)", " ".join(words)))
    sent_ms, received_ms = int(ages.get("snd", 0)), int(ages.get("rcv", 0))  # `ss` leaves 0 out
    has_unsent = words[2] != "0"
    # Within one tick of the kernel's clock the order is unknown, so the request counts as later.
    is_unanswered = received_ms < sent_ms or received_ms == sent_ms < oldest_ms
    totals = set(re.findall(r"\bbytes_(received|acked|sent):", " ".join(words)))
    is_first = totals == {"received"}  # the task has never sent anything, so the order is known
    return has_unsent or sent_ms < QUIET_MS or is_unanswered or is_first
