"""Define `MetricSource`, the interface of everything that measures the load of services."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Measures
from meshswarm.model.service import Service
from meshswarm.store.view import View

LOOK_S = 2.0
"""The time between two measurements of an autoscaled service."""

FRESH_S = 15.0
"""How long a measure counts. A source that takes longer for its next answer has failed."""


class MetricSource(ABC):
    """Measures some metrics. Each source runs in a task of its own, and only on the leader."""

    @abstractmethod
    async def measure(
        self, view: View, services: Sequence[Service]
    ) -> Mapping[ServiceId, Measures]:
        """Return what this source knows of these autoscaled services.

        Services without a target for this source are left out. A measure that fails is a `Reading`
        with `missing`, not an error.
        """

    async def wait(self) -> None:
        """Return when the next measurement is due. A source with urgent news returns early."""
        await asyncio.sleep(LOOK_S)

    def forget(self) -> None:  # noqa: B027 -- most sources keep nothing
        """Drop all that was kept: this manager no longer leads, or nothing is autoscaled."""
