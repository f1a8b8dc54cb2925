"""Report whether the cluster lives: by the leader's heartbeats, and by an alert without a leader.

These messages are not queued in the log, which takes no entries without a majority.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError
from meshswarm.features.alerts.leader.documents import heartbeat_json, majority_json
from meshswarm.model.alert import Receiver
from meshswarm.model.alert_target import Payload
from meshswarm.store.handlers.alerts import MAX_TEXT
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.alerts import RecordDelivery
from meshswarm.store.view import Table

log = logging.getLogger("meshswarm.alerts")

LOOK_S = 3.0
"""How often a manager checks who leads."""

ALONE_S = 30.0
"""How long a manager must be without a leader before it sends its alert."""

HEARTBEAT_S = 60.0

RETRY_S = 15.0
"""The pause after a failed attempt."""

Send = Callable[[Receiver, Callable[[Payload], bytes]], Awaitable[str]]
"""Sends one message, and returns why that failed; empty if it did not."""


class LifeSigns:
    """A part of each manager. It has a task for each receiver, so a slow one delays no other."""

    def __init__(self, manager: ManagerNode, cluster_name: str, send: Send) -> None:
        self._driver, self._proposals = manager.driver, manager.proposals
        self._cluster, self._name, self._send = cluster_name, manager.identity.name, send

    async def run(self) -> None:
        """Work until cancelled."""
        tasks: dict[tuple[str, bool, bytes], asyncio.Task[None]] = {}
        tables = frozenset({Table.ALERT_RECEIVERS, Table.BACKUP_PLANS})
        async with asyncio.TaskGroup() as group:
            with self._driver.feed.watching(tables) as watch:
                while True:
                    view, _ = watch.take()
                    rows = () if is_held(view) else view.alert_receivers.values()
                    wanted = {(row.name, row.gets_alerts, row.digest): row for row in rows}
                    del view  # it would keep old tasks in memory
                    for key in tasks.keys() - wanted.keys():
                        tasks.pop(key).cancel()
                    for key in wanted.keys() - tasks.keys():
                        tasks[key] = group.create_task(self._serve(wanted[key]), name="life signs")
                    await watch.wait()

    async def _serve(self, receiver: Receiver) -> None:
        step = self._report_majority if receiver.gets_alerts else self._send_heartbeat
        while True:
            try:
                await asyncio.sleep(await step(receiver))
                continue
            except MeshswarmError as error:
                log.warning("cannot report to receiver=%s: %s", receiver.name, error.message)
            except Exception:  # a manager is worth more than its alerts
                log.exception("cannot report to receiver=%s", receiver.name)
            await asyncio.sleep(RETRY_S)

    async def _send_heartbeat(self, receiver: Receiver) -> float:
        """Send a heartbeat if this manager leads a majority. Return the seconds to wait then."""
        if not self._driver.core.leads or self._driver.feed.view.is_witness(self._driver.core.id):
            return LOOK_S
        row = (await self._proposals.read()).alert_receivers.get(receiver.name)
        if row is None or is_held(self._driver.feed.view):
            return LOOK_S
        body_for = partial(heartbeat_json, self._cluster, row.name, self._proposals.log_time_ms())
        error = await self._attempt(receiver, body_for)
        if error != row.test_error or not (error or row.delivered_at_ms):
            result = RecordDelivery(name=row.name, id=row.test_id, error=error)
            await self._proposals.propose(result)
        return RETRY_S if error else HEARTBEAT_S

    async def _report_majority(self, receiver: Receiver) -> float:
        """Report one time without a leader, and its end. Return the seconds to wait then."""
        since_ms = self._proposals.host_time_ms()
        if await self._finds_leader(ALONE_S):
            return LOOK_S
        message = partial(majority_json, self._cluster, receiver.name, self._name, since_ms)
        while await self._attempt(receiver, partial(message, None)):
            if await self._finds_leader(RETRY_S):
                return LOOK_S
        await self._finds_leader(None)
        end = partial(message, self._proposals.host_time_ms())
        while await self._attempt(receiver, end):
            await asyncio.sleep(RETRY_S)
            if self._driver.core.leader is None:
                break
        return LOOK_S

    async def _finds_leader(self, within_s: float | None) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._driver.core.leader is None:  # noqa: ASYNC110 - the core has no event
                    await asyncio.sleep(LOOK_S)
        return self._driver.core.leader is not None

    async def _attempt(self, receiver: Receiver, body_for: Callable[[Payload], bytes]) -> str:
        if error := (await self._send(receiver, body_for))[:MAX_TEXT]:
            log.warning("cannot deliver receiver=%s: %s", receiver.name, error)
        return error
