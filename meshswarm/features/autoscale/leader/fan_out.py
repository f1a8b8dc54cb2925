"""Ask many nodes or servers for measures, within limits of number and time."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress

from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink

Reach = Callable[[NodeId], Awaitable[NodeLink]]

MAX_QUESTIONS = 32
"""How many questions of one source are under way at a time."""

ROUND_S = 8.0
"""How long all questions of one measurement may take."""

MAX_REASON = 400


class FanOut[K]:
    """Asks one question for each key. Keys that a round did not reach come first in the next."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._left_out: set[K] = set()

    async def ask[V](
        self, keys: Collection[K], question: Callable[[K], Awaitable[V]]
    ) -> tuple[dict[K, V], dict[K, str]]:
        """Return the answers, and for each other key the reason why it has none."""
        answers: dict[K, V] = {}
        failures: dict[K, str] = {}
        waiting = iter(sorted(keys, key=lambda key: key not in self._left_out))

        async def work() -> None:
            for key in waiting:
                try:
                    async with asyncio.timeout(self._timeout_s):
                        answers[key] = await question(key)
                except TimeoutError:
                    failures[key] = f"no answer within {self._timeout_s:g} s"
                except MeshswarmError as error:
                    failures[key] = error.message[:MAX_REASON]

        with suppress(TimeoutError):  # the keys that are left get their reason below
            async with asyncio.timeout(ROUND_S), asyncio.TaskGroup() as group:
                for _ in range(min(MAX_QUESTIONS, len(keys))):
                    group.create_task(work(), name="ask for measures")
        self._left_out = {key for key in keys if key not in answers and key not in failures}
        late = f"other measurements took all of {ROUND_S:g} s"
        return answers, failures | dict.fromkeys(self._left_out, late)
