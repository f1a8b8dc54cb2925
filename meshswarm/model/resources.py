"""Define amounts of CPU, memory, processes and devices: what tasks may use and what nodes have."""

from collections.abc import Mapping

from attrs import Factory, field, frozen
from attrs.validators import ge


@frozen(kw_only=True)
class Resources:
    """Amounts. 0 means "none reserved" in a reservation and "unlimited" in a limit."""

    nano_cpus: int = field(default=0, validator=ge(0))
    """CPU time: 1e9 is one core."""

    memory_bytes: int = field(default=0, validator=ge(0))

    pids: int = field(default=0, validator=ge(0))
    """Number of processes and threads; only used in limits."""

    def plus(self, other: Resources) -> Resources:
        """Return the sum of both amounts."""
        return Resources(
            nano_cpus=self.nano_cpus + other.nano_cpus,
            memory_bytes=self.memory_bytes + other.memory_bytes,
            pids=self.pids + other.pids,
        )


@frozen(kw_only=True)
class DeviceOffer:
    """Devices of one kind that a node has. They have names in `ids`, or are only counted."""

    kind: str
    ids: tuple[str, ...] = ()
    """Names of the devices; each device is given to one task at a time. Empty if they have no
    names."""
    count: int = field(default=0, validator=ge(0))
    """How many devices there are, if they have no names."""

    @property
    def total(self) -> int:
        """Return how many devices there are."""
        return len(self.ids) or self.count


@frozen(kw_only=True)
class DeviceRequest:
    """Devices that a task needs for itself alone (Compose `devices` and `generic_resources`)."""

    kind: str
    """The kind of the devices, as in the node's offer: "gpu", "ssd"."""
    count: int = field(default=1, validator=ge(0))
    """How many devices the task needs; 0 for all that the node has."""
    ids: tuple[str, ...] = ()
    """Names of the devices that the task needs; `count` is then ignored."""
    driver: str = ""
    capabilities: tuple[str, ...] = ()
    """Capabilities to request from the engine. If empty, the container only gets an environment
    variable that names the devices."""
    options: Mapping[str, str] = Factory(dict)


@frozen(kw_only=True)
class DeviceGrant:
    """Devices that a task has on its node, for itself alone until it ends."""

    kind: str
    ids: tuple[str, ...] = ()
    count: int = 0
