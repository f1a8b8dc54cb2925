"""Define what an agent gets from its host: clocks, random numbers and threads. The simulator
replaces them."""

import random
from collections.abc import Awaitable, Callable, Iterable

from attrs import Factory, frozen

from meshswarm.agent.fence.interface import Fence
from meshswarm.agent.host_facts import describe
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.saved.last_contact import boot_ms
from meshswarm.model.node import NodeDescription
from meshswarm.model.resources import DeviceOffer
from meshswarm.pacing.wall_clock import now_ms as wall_ms

Describe = Callable[
    [Iterable[Runtime], tuple[DeviceOffer, ...], Iterable[str]], Awaitable[NodeDescription]
]


@frozen(kw_only=True)
class Surroundings:
    """The clocks, random numbers and threads that an agent uses, and the description of its
    host."""

    wall_ms: Callable[[], int] = wall_ms
    boot_ms: Callable[[], int] = boot_ms
    """Milliseconds since the host was booted; nobody sets this clock."""
    rng: random.Random = Factory(random.Random)
    calls: Callable[[str, int], Calls] = Calls
    """Makes a group of threads for blocking calls, from its name and its size."""
    describe: Describe = describe
    fence: Fence | None = None
    """Replaces the host's watchdog. An agent whose runtimes are replaced has no other fence."""
