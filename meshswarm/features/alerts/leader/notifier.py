"""Keep the stored alerts up to date and deliver their notifications, while this manager leads.

The rows have everything that a new leader needs. A notification is deleted only after its receiver
has accepted it, or a message that it was refused. Without receivers, this part sleeps.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound import command
from meshswarm.errors import MeshswarmError
from meshswarm.features.alerts.decide.firing import TABLES, alert_changes
from meshswarm.features.alerts.leader.documents import (
    check_json,
    heartbeat_json,
    majority_json,
    notification_json,
    refusal_json,
)
from meshswarm.formats.text_codes import MAIL_REFUSED, WEBHOOK_ANSWERED
from meshswarm.model.alert import (
    DELIVERY_S,
    SEALED_RECEIVER,
    Notification,
    Payload,
    Receiver,
    ReceiverKind,
    webhook_of,
)
from meshswarm.model.mail import mail_route_of
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.handlers.alerts import MAX_TEXT
from meshswarm.store.lookups.alerts import queue_of
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.alerts import RecordDelivery
from meshswarm.store.view import Table, View
lazy from meshswarm.cluster.outbound.http_client import post
lazy from meshswarm.cluster.outbound.smtp_client import send_mail

log = logging.getLogger("meshswarm.alerts")

LOOK_S = 3.0
"""The time between two looks at the conditions. Only a changed state is looked at so often."""

IDLE_LOOKS = 10
"""One of this many looks happens without a change too, since some alerts end with time."""

DUE_S = 1.0
"""How often a manager checks whether it leads and a notification is due, while any waits."""

RETRY_MS, MAX_RETRY_MS = 5_000, 600_000
"""The pause after the first failed attempt. It doubles up to the maximum."""

REFUSALS = frozenset(
    [WEBHOOK_ANSWERED.format(status=status) for status in (400, 403, 413, 422)]
    + [MAIL_REFUSED.format(status=status) for status in (550, 552, 554)]
)
"""The errors that the content of a message can cause."""

PLAIN_TEXT = Payload.NTFY
"""The payload that has the lines of a message and nothing else."""

MAX_REFUSALS = 3
"""The attempt from which a refused notification is replaced by a short message."""


class Notifier:
    """A part of each manager."""

    def __init__(self, manager: ManagerNode, cluster_name: str) -> None:
        self._driver, self._feed = manager.driver, manager.driver.feed
        self._proposals, self._encryption = manager.proposals, manager.encryption
        self._cluster = cluster_name
        self.life_signs = LifeSigns(manager, cluster_name, self._send)

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as parts:
            parts.create_task(self._watch_conditions(), name="alert conditions")
            parts.create_task(self.life_signs.run(), name="life signs")
            await self._watch_queues(parts)

    @property
    def _leads(self) -> bool:
        return self._driver.core.leader == self._driver.core.id

    async def _watch_conditions(self) -> None:
        seen: list[object] = []
        skipped = 0
        with self._feed.watching(frozenset({Table.ALERT_RECEIVERS})) as watch:
            while True:
                while not watch.take()[0].alert_receivers:
                    seen = []
                    await watch.wait()
                tables = [getattr(self._feed.view, table.value) for table in TABLES]
                is_same = bool(seen) and all(a is b for a, b in zip(tables, seen, strict=True))
                skipped = (skipped + 1) % IDLE_LOOKS if is_same else 0
                if not skipped:
                    seen = tables if self._leads and await self._update_alerts() else []
                await asyncio.sleep(LOOK_S)

    async def _update_alerts(self) -> bool:
        """Store the changes of alerts. Returns whether that succeeded."""
        try:
            view = await self._proposals.read()
            now_ms = self._proposals.log_time_ms()
            for change in await asyncio.to_thread(alert_changes, view, now_ms):
                await self._proposals.propose(change)
        except MeshswarmError as error:  # the next look tries again
            log.warning("cannot store the alerts: %s", error.message)
        except Exception:  # a manager is worth more than its alerts
            log.exception("cannot check the alerts")
        else:
            return True
        return False

    async def _watch_queues(self, parts: asyncio.TaskGroup) -> None:
        """Give each receiver with a due message a task, so that a slow one delays no other."""
        busy: dict[str, asyncio.Task[None]] = {}
        with self._feed.watching(frozenset({Table.ALERT_RECEIVERS, Table.NOTIFICATIONS})) as watch:
            while True:
                view, _ = watch.take()
                busy = {name: task for name, task in busy.items() if not task.done()}
                for name in view.alert_receivers if self._leads else ():
                    if name not in busy and self._due(view, name) is not None:
                        busy[name] = parts.create_task(self._deliver(name), name="alert delivery")
                tests = (
                    receiver.test_id != receiver.tested_id
                    for receiver in view.alert_receivers.values()
                )
                pause_s = DUE_S if any(tests) or view.notifications else None
                del view  # it would keep old tasks in memory
                await wait_at_most(pause_s, watch.wait())

    def _due(self, view: View, name: str) -> str | None:
        """Return the id of the test or notification that the receiver should get now."""
        receiver, queue = view.alert_receivers.get(name), queue_of(view, name)
        if receiver is not None and receiver.test_id != receiver.tested_id:
            return receiver.test_id
        is_due = bool(queue) and queue[0].not_before_ms <= self._proposals.log_time_ms()
        return queue[0].id if is_due and not is_held(view) else None

    async def _deliver(self, name: str) -> None:
        """Make one attempt, and record its result."""
        try:
            view = await self._proposals.read()  # a deposed leader must not send
            message_id = self._due(view, name)
            if message_id is None or not self._leads:
                return
            row = view.notifications.get(message_id)
            error = (await self._attempt(view.alert_receivers[name], message_id, row))[:MAX_TEXT]
            if error:
                log.warning("cannot deliver receiver=%s id=%s: %s", name, message_id, error)
            retry_ms = min(RETRY_MS << min(row.attempts if row else 0, 20), MAX_RETRY_MS)
            await self._record(
                RecordDelivery(name=name, id=message_id, error=error, retry_ms=retry_ms)
            )
        except MeshswarmError as error:  # the message stays due
            log.warning("cannot deliver receiver=%s: %s", name, error.message)
        except Exception:  # a manager is worth more than its alerts
            log.exception("cannot deliver receiver=%s", name)
            await asyncio.sleep(RETRY_MS / 1_000)

    async def _attempt(self, receiver: Receiver, message_id: str, row: Notification | None) -> str:
        """Send a test or a notification. Return why that failed; empty if it did not.

        If the receiver keeps refusing a notification, a short message takes its place, so that the
        later ones can follow. If that is refused too, the receiver is at fault, and all must wait.
        """
        cluster, name = self._cluster, receiver.name
        if row is None:
            return await self._send(receiver, partial(check_json, cluster, name, message_id))
        error = await self._send(receiver, partial(notification_json, cluster, row))
        if error not in REFUSALS or row.error not in REFUSALS or row.attempts + 1 < MAX_REFUSALS:
            return error
        if await self._send(receiver, partial(refusal_json, cluster, row, error)):
            return error
        keys = " ".join(change.alert.key for change in row.changes)
        log.warning("gave up receiver=%s id=%s alerts=%s: %s", name, row.id, keys, error)
        return ""

    async def _record(self, result: RecordDelivery) -> None:
        """Store the result. Until that succeeds, this leader does not send the message again."""
        while True:
            try:
                await self._proposals.propose(result)
                return
            except MeshswarmError as error:
                log.warning("cannot record a delivery receiver=%s: %s", result.name, error.message)
                if not self._leads:
                    return
                await asyncio.sleep(RETRY_MS / 1_000)

    async def _send(self, receiver: Receiver, body_for: Callable[[Payload], bytes]) -> str:
        """Return why the receiver did not accept the message; empty if it did."""
        bound_to = SEALED_RECEIVER + receiver.name
        try:
            target = self._encryption.unsealed(bound_to, receiver.sealed, receiver.key_id).decode()
            async with asyncio.timeout(DELIVERY_S):
                if receiver.kind is ReceiverKind.COMMAND:
                    return await command.run(target.split("\0"), body_for(Payload.JSON))
                if receiver.kind is ReceiverKind.MAIL:
                    return await send_mail(mail_route_of(target), body_for(PLAIN_TEXT).decode())
                webhook = webhook_of(target)
                return await post(webhook, body_for(webhook.payload))
        except TimeoutError:
            return f"the {receiver.kind.value} took longer than {DELIVERY_S:g} s"
        except MeshswarmError as error:
            return error.message


# --- signs of life: the leader's heartbeats, and an alert while there is no leader ----------------
# These messages are not queued in the log, which takes no entries without a majority.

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
