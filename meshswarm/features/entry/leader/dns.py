"""Keep the DNS records of the entry's domains on the nodes that can serve.

The provider has the state. Each look reads it anew, so a new leader only has to look once.
"""

import asyncio
import logging
import sys
from collections.abc import AsyncGenerator

from attrs import evolve

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound.command import output_of
from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.decide.dns import DnsGoal, History, goal_of, observed
from meshswarm.features.entry.leader import dns_program
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.model.entry import DNS_PREVIEW, ENTRY, DnsReport, DnsSettings
from meshswarm.pacing.wall_clock import steady_ms
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.entry import PutDnsReport
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.dns")

LOOK_S, CALL_S = 1.0, 120.0
"""The time between two looks at the cluster; the time limit of the program."""

RECHECK_MS, FIRST_PAUSE_MS, MAX_PAUSE_MS = 300_000, 5_000, 60_000
"""When the provider is read again without a change in the cluster, and after failures."""


class DnsKeeper:
    """A part of each manager. It sleeps while the cluster has no DNS provider."""

    def __init__(self, manager: ManagerNode, endpoint: Endpoint) -> None:
        self._driver, self._proposals = manager.driver, manager.proposals
        self._encryption = manager.encryption
        self._history: History = {}
        """Every manager keeps this, so that a new leader knows it."""
        self._seen: object = None
        self._due_ms = self._pause_ms = 0
        endpoint.on_stream(DNS_PREVIEW, self._preview, roles={PeerRole.CLIENT})

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.HTTP_ENTRIES})) as watch:
            while True:
                entry = (view := watch.take()[0]).http_entries.get(ENTRY)
                if entry is None or entry.settings.dns is None:
                    await watch.wait()
                    continue
                try:
                    await self._step(view, entry.settings.dns, entry.dns)
                except MeshswarmError as error:  # the next look tries again
                    log.info("the state of the DNS records was not stored: %s", error.message)
                except Exception:  # a manager is worth more than its records
                    log.exception("cannot keep the DNS records")
                    await asyncio.sleep(CALL_S)
                await asyncio.sleep(LOOK_S)

    async def _preview(self, request: Request) -> AsyncGenerator[Chunk]:
        """Answer in a stream, because the provider may take longer than a call waits."""
        dns = codec.decode(codec.structure(request.body, bytes), DnsSettings)
        view = await self._proposals.read()
        yield Chunk()  # the client does not take later errors to the next manager
        goal = await asyncio.to_thread(goal_of, view, dns, None, self._proposals.log_time_ms())
        yield Chunk(None, (codec.encode(await self._look(view, goal, writes=False)),))

    async def _step(self, view: View, dns: DnsSettings, last: DnsReport) -> None:
        now_ms = self._proposals.log_time_ms()
        self._history = observed(view, self._history, now_ms)
        if not self._driver.core.leads or is_held(view):
            self._seen = None
            return
        history = self._history if last.is_current else None  # the first look is as the preview
        goal = await asyncio.to_thread(goal_of, view, dns, history, now_ms)
        inputs = goal, view.secrets.get(dns.secret)
        if self._seen == inputs and last.is_current and steady_ms() < self._due_ms:
            return
        await self._proposals.read()  # a deposed leader must not write

        def is_wanted() -> bool:
            row = self._driver.feed.view.http_entries[ENTRY]
            return self._driver.core.leads and row.settings.dns == dns

        async with asyncio.TaskGroup() as group:
            look = group.create_task(self._look(view, goal, writes=True), name="dns")
            while not look.done() and is_wanted():
                await asyncio.wait([look], timeout=LOOK_S)
            if look.cancel():
                return
        report = look.result()
        failing_ms = (last.failing_ms or now_ms) if report.error else 0
        doubled_ms = min(max(2 * self._pause_ms, FIRST_PAUSE_MS), MAX_PAUSE_MS)
        self._pause_ms = doubled_ms if report.error else 0
        if (report := evolve(report, failing_ms=failing_ms, is_current=True)) != last:
            _log_changes(last, report)
            await self._proposals.propose(PutDnsReport(report=report, dns=dns))
        self._seen, self._due_ms = inputs, steady_ms() + (self._pause_ms or RECHECK_MS)

    async def _look(self, view: View, goal: DnsGoal, *, writes: bool) -> DnsReport:
        """Run the program. Every failure is a report."""
        last, words = view.http_entries[ENTRY].dns, (sys.executable, "-P", "-m")
        if (secret := view.secrets.get(goal.dns.secret)) is None:
            return evolve(last, error=f"there is no secret {goal.dns.secret}")
        try:
            token = self._encryption.opened(secret)
            look = dns_program.Look(goal=goal, token=token, former=last.own, writes=writes)
            output = await output_of((*words, dns_program.__name__), codec.encode(look), CALL_S)
        except MeshswarmError as error:
            return evolve(last, error=f"the program failed: {error.message}")
        return codec.decode(output, DnsReport)


def _log_changes(before: DnsReport, after: DnsReport) -> None:
    if after.error not in ("", before.error):
        log.warning("the DNS provider fails: %s", after.error)
    for records in (x for x in after.domains if x.addresses and x not in before.domains):
        log.info("domain=%s leads to addresses=%s", records.name, ",".join(records.addresses))
