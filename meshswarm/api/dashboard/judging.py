"""Keep the verdicts of the stacks current while pages are open. A child makes the forecasts."""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

from meshswarm.api.backend import LOCAL_ADMIN, Backend
from meshswarm.api.dashboard.children import VERDICTS, run_child
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.reports.verdict import Verdict, Verdicts
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.api")

LOOK_S = 0.5

REST = 10
"""How many times as long as the child has worked the next one waits, but at most `KEPT_S`."""

KEPT_S = 60.0
"""How long verdicts hold while the cluster does not change. The lags of copies change anyway."""


class Judge:
    """Asks for new verdicts after each change of nodes, services, tasks or copies."""

    def __init__(self, backend: Backend, is_watched: Callable[[], bool]) -> None:
        self._backend, self._is_watched = backend, is_watched
        self.verdicts: Verdicts = {}

    async def run(self) -> None:
        """Work until cancelled."""
        judged, ended_s, rest_s = View(), 0.0, 0.0
        while True:
            view, began_s = self._backend.view, time.monotonic()
            is_old = began_s > ended_s + KEPT_S
            is_due = is_old or (began_s > ended_s + rest_s and _differ(view, judged))
            if not (self._is_watched() and view.services_by_stack):
                self.verdicts, judged = ({}, View()) if is_old else (self.verdicts, judged)
            elif is_due:
                self.verdicts = await self.ask(view)
                judged, ended_s = view, time.monotonic()
                rest_s = REST * (ended_s - began_s)
            await asyncio.sleep(LOOK_S)

    async def ask(self, view: View) -> Verdicts:
        """Return the verdicts of the view's stacks; none if the child fails."""
        found: dict[str, Verdict | None] = dict.fromkeys(view.services_by_stack)

        async def take(kind: str, value: Any) -> None:
            if kind == "verdict":
                found[value["stack"]] = codec.structure(value, Verdict)

        try:
            await run_child(self._backend, LOCAL_ADMIN, VERDICTS, {}, take)
        except MeshswarmError as error:
            log.info("the stacks have no verdicts: %s", error.message)
            return {}
        return found


def _differ(one: View, other: View) -> bool:
    tables = ("nodes", "services", "tasks", "volume_sets")
    return any(getattr(one, name) is not getattr(other, name) for name in tables)
