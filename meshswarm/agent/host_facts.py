"""Describe this host and its symptoms for the node's row in the store.

The leader judges the symptoms in `control.nodes.conditions`.
"""

import asyncio
import logging
import os
import platform
import socket
from collections.abc import Awaitable, Callable, Iterable

from attrs import evolve

from meshswarm import __version__
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.settings import AgentIdentity
from meshswarm.errors import MeshswarmError
from meshswarm.model.node import ARCHITECTURES, NodeDescription
from meshswarm.model.node_condition import NodeCondition, Symptoms
from meshswarm.model.resources import DeviceOffer, Resources
from meshswarm.model.service import RuntimeKind
from meshswarm.store.commands import Command
from meshswarm.store.topics.nodes import ReportSymptoms

log = logging.getLogger(__name__)


MAX_ADDRESSES = 16
"""How many addresses of a node are reported; further ones are left out."""


async def describe(
    runtimes: Iterable[Runtime], devices: tuple[DeviceOffer, ...], managers: Iterable[str] = ()
) -> NodeDescription:
    """Return this host's description, with these devices and with the runtimes that answer now.

    `managers` are the managers' addresses (`IP:PORT`). The node reports the addresses from which it
    reaches them.
    """
    answering: list[RuntimeKind] = []
    engine_version = ""
    for runtime in runtimes:
        try:
            version = await runtime.version()
        except RuntimeFailure:
            continue  # not offered now; the next description may include it
        answering.append(runtime.kind)
        if runtime.kind is RuntimeKind.DOCKER:
            engine_version = version
    machine = platform.machine()
    return NodeDescription(
        hostname=socket.gethostname(),
        addresses=addresses_towards(managers),
        os=platform.system().lower(),
        arch=ARCHITECTURES.get(machine, machine),
        resources=Resources(
            nano_cpus=len(os.sched_getaffinity(0)) * 1_000_000_000,
            memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        ),
        devices=devices,
        runtimes=tuple(answering),
        engine_version=engine_version,
        meshswarm_version=__version__,
    )


def addresses_towards(managers: Iterable[str]) -> tuple[str, ...]:
    """Return the addresses from which this host reaches these managers (`IP:PORT`). Nothing is
    sent.

    The addresses of all interfaces would be ambiguous: every host with an engine has 172.17.0.1.
    """
    found: set[str] = set()
    for manager in managers:
        host, _, port = manager.rpartition(":")
        source = _source_towards(host.strip("[]"), int(port))
        if source is not None:
            found.add(source)
    return tuple(sorted(found)[:MAX_ADDRESSES])


def _source_towards(address: str, port: int) -> str | None:
    """Return the source address of packets to this address; None if there is no route."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, port))
            name: str = probe.getsockname()[0]
    except OSError as error:
        log.debug("no way to %s: %s", address, error)
        return None
    return name.partition("%")[0]


LOOK_S = 1.0


class SymptomReporter:
    """Asks its sources every second, and proposes each change.

    No source may block: the report must get out while the engine or a disk hangs.
    """

    def __init__(self, me: AgentIdentity, propose: Callable[[Command], Awaitable[None]]) -> None:
        self.sources: list[Callable[[], NodeCondition | None]] = []
        self.of_links: Callable[[], Symptoms] = Symptoms
        self.on_change: Callable[[], None] = lambda: None
        self._me, self._propose = me, propose
        self._reported: Symptoms | None = Symptoms()
        """None if the last report may or may not be in the log."""
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Keep the cluster informed until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self.report()
            except MeshswarmError as error:  # the next round repeats it
                log.debug("cannot report this host's symptoms: %s", error.message)

    async def report(self) -> None:
        """Propose the present symptoms, unless the cluster has them. Raises `MeshswarmError`."""
        async with self._turn:
            conditions = tuple(filter(None, (source() for source in self.sources)))
            symptoms, me = evolve(self.of_links(), conditions=conditions), self._me
            if symptoms == self._reported:
                return
            for condition in conditions if self._reported is not None else ():
                log.warning("this node cannot serve its tasks: %s", condition.message)
            self.on_change()
            self._reported = None
            await self._propose(
                ReportSymptoms(node_id=me.node_id, incarnation=me.incarnation, symptoms=symptoms)
            )
            self._reported = symptoms
