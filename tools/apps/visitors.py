"""Keep visiting an app, and record each visit and each confirmed write."""

import itertools
import secrets
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait

from tools.apps.browser import ANSWER_S, RequestFailed
from tools.apps.clients import PREFIX, Client
from tools.apps.ledger import Ledger, Visit, since_last_failure
from tools.apps.mailbox import Mailbox

PACE_S = 0.5
"""The time from the start of one visit to the start of the next."""

OVERLAP_S = 1.0
"""If a visit takes longer, the next begins beside it. So a hanging request hides no recovery."""

STEADY = 5
"""An app works once this many visits in a row have succeeded."""


def holds_within(seconds: float, holds: Callable[[], bool], pause_s: float = 0.2) -> bool:
    """Poll until the condition holds, and return False if it does not within this time."""
    deadline_s = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(pause_s)
    return True


class Visitors:
    """The visitors of one app. They come from `start` until `stop`."""

    def __init__(self, client: Client, mailbox: Mailbox) -> None:
        self.client, self.ledger, self._mailbox = client, Ledger(), mailbox
        self.visits: list[Visit] = []
        """The visits since `start` that have ended."""
        self._numbers = itertools.count(1)
        self._series = secrets.token_hex(4)  # the apps under Compose use the same mailbox
        self._stopped = threading.Event()
        self._threads = ThreadPoolExecutor(int(4 * ANSWER_S / OVERLAP_S))
        self._running: list[Future[None]] = []

    def through(self, address: str) -> Visitors:
        """Return other visitors with the same login and ledger, who connect to this address."""
        others = Visitors(self.client.through(address), self._mailbox)
        others.ledger = self.ledger
        return others

    def start(self) -> None:
        """Begin a new list of visits."""
        self.visits = []
        self._resume()

    def _resume(self) -> None:
        self._stopped.clear()
        self._running = [self._threads.submit(self._keep_visiting)]

    def stop(self) -> None:
        """Begin no further visit."""
        self._stopped.set()

    def finish(self) -> None:
        """Stop, and wait for the visits under way. Raise what a client has not expected."""
        self.stop()
        for future in self._running:  # the first one ends first, and until then it adds others
            future.result()

    def works(self, since_s: float) -> bool:
        """Return whether the latest visits since this time have succeeded, and a mail has come."""
        good = [
            visit for visit in since_last_failure(list(self.visits)) if visit.began_s >= since_s
        ]
        has_mail = any(visit.name in self._mailbox.names for visit in good)
        return len(good) >= STEADY and (has_mail or not self.client.sends_mail)

    def finish_if_working(self, since_s: float) -> bool:
        """Finish, and return True, if the app works and the visits under way do not refute that."""
        if not self.works(since_s):
            return False
        self.finish()
        if not (works := self.works(since_s)):
            self._resume()
        return works

    def _keep_visiting(self) -> None:
        while not self._stopped.is_set():
            next_s = time.monotonic() + PACE_S
            name = f"{PREFIX}{self._series}-{next(self._numbers)}"
            self._running.append(visit := self._threads.submit(self._visit, name))
            wait([visit], OVERLAP_S)
            self._stopped.wait(max(0, next_s - time.monotonic()))

    def _visit(self, name: str) -> None:
        began_s, failure = time.monotonic(), ""
        try:
            for item in self.client.write(name):
                self.ledger.confirmed[item] = time.monotonic()
        except RequestFailed as error:
            failure = error.cause
        ended_s = time.monotonic()
        self.visits.append(Visit(name=name, began_s=began_s, ended_s=ended_s, failure=failure))
