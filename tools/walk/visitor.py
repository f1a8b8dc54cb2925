"""A client of the HTTP entry, none of whose requests may fail in a planned step."""

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException

from tools.walk.app import facts_in
from tools.walk.project import HOST
from tools.walk.steps import Step

PLANNED = ("up", "restart", "scale", "rollback", "drain", "backup restore", "backup undo")
"""The kinds of steps in which requests may wait, but not fail."""

ANSWER_S, PAUSE_S = 130.0, 0.2
"""The entry holds a request for up to 120 s; the time between two requests to one host."""


def failure_at(address: str, timeout_s: float = ANSWER_S) -> str:
    """Return why a request through the entry has not reached both web and db; "" if it has."""
    try:
        with closing(HTTPConnection(address, 80, timeout=timeout_s)) as connection:
            connection.request("GET", "/cgi-bin/db", headers={"Host": HOST})
            answer = connection.getresponse()
            text = answer.read().decode()
    except (OSError, HTTPException) as error:
        return type(error).__name__
    if answer.status != 200:
        return str(answer.status)
    return "" if "token" in facts_in(text) else f"no answer of db ({text.strip():.100})"


@contextmanager
def visiting(addresses: Sequence[str], step: Step) -> Iterator[Callable[[], list[str]]]:
    """Send requests to each address meanwhile, if the step is planned and the app works before it.

    Afterwards, the yielded function returns the faults.
    """
    failures, ended = Counter[str](), threading.Event()

    def visit(address: str) -> list[str]:
        answers = []
        while not ended.wait(PAUSE_S):
            answers.append(failure_at(address))
        return answers

    def faults() -> list[str]:
        causes = ", ".join(f"{count} x {cause}" for cause, count in failures.items())
        return [f"entry: requests have failed in a planned step: {causes}"] if causes else []

    is_judged = step.kind in PLANNED and not any(failure_at(address, 5) for address in addresses)
    with ThreadPoolExecutor() as threads:
        visits = [threads.submit(visit, address) for address in addresses if is_judged]
        try:
            yield faults
        finally:
            ended.set()
        failures.update(cause for visit in visits for cause in visit.result() if cause)
