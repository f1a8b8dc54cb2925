"""Find out whether a task that has just started accepts connections."""

import asyncio
from collections.abc import Sequence

CONNECT_S = 1.0
"""How long a task has to accept or refuse a connection."""

PAUSE_S = 0.1
"""The time between two attempts."""


class Listening:
    """The attempts for one start of a service. Only the holder of `turn` may call `is_heard`."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self._refused: set[str] = set()

    async def is_heard(self, places: Sequence[str]) -> bool:
        """Return whether requests should go to these places, each an address with a port.

        A place that falls silent after a refusal has lost its host. One that was always silent may
        be reachable for Traefik alone, so it counts as listening.
        """
        self._refused &= set(places)
        async with asyncio.TaskGroup() as group:
            tries = [group.create_task(self._may_listen(one), name="listens") for one in places]
        if not tries or any(one.result() for one in tries):
            return True
        await asyncio.sleep(PAUSE_S)
        return False

    async def _may_listen(self, place: str) -> bool:
        address, _, port = place.rpartition(":")
        try:
            async with asyncio.timeout(CONNECT_S):
                _, writer = await asyncio.open_connection(address, int(port))
        except ConnectionRefusedError:
            self._refused.add(place)
            return False
        except OSError:
            return place not in self._refused
        writer.close()
        return True
