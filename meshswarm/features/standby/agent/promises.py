"""Exchange promises: a standby tells the primary that it will not take over for the next lease.

The promises of all its standbys renew the lease of a group as the leader's word does. They go
directly from node to node, so that a cluster without a majority stops no task.

*Invariant:* a standby promises only by a row that it has saved, and makes an offer only after a
whole lease without a promise. The primary counts the lease from before its question.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Protocol

from attrs import evolve, frozen

from meshswarm.control.nodes.lost_tasks import CLOCKS_APART
from meshswarm.control.standby.takeovers import KERNEL_SLACK_MS
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import LEASE_S, VolumeGroup

log = logging.getLogger(__name__)

LEASE_MS = round(1_000 * LEASE_S)

BINDING_MS = LEASE_MS + LEASE_MS // CLOCKS_APART + KERNEL_SLACK_MS
"""How long a promise binds the standby that gave it, at most."""

GROUPS_AT_ONCE = 25
"""How many groups one message names, so that it fits into one packet."""


class Datagrams(Protocol):
    """Carries small messages between nodes without a manager. It may lose, repeat or reorder them,
    but the sender that it names is the true one."""

    on_message: Callable[[NodeId, bytes], None]

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send a message, without waiting and without raising."""


@frozen(kw_only=True)
class Question:
    """A primary's request for promises. The answer is the same, with the promised groups."""

    incarnation: int
    asked_ms: int
    """When the primary asked, by its boot clock."""
    epochs: Mapping[str, int]
    is_answer: bool = False
    is_deputy: bool = False
    """Whether the primary's node was stopped, and has left its tasks to `deputy`."""


def binding_of(row: VolumeGroup) -> int:
    """Return for how many milliseconds a promise about this volume group binds."""
    lease_ms = round(1_000 * row.lease_s)
    return lease_ms + lease_ms // CLOCKS_APART + KERNEL_SLACK_MS


class Promises:
    """Both sides of the promises of one node. `rows` returns the rows that the node has saved."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        boot_ms: Callable[[], int],
        datagrams: Datagrams | None,
    ) -> None:
        self._me, self._incarnation, self._rows = me, incarnation, rows
        self._boot_ms, self._datagrams = boot_ms, datagrams
        self.renewed_ms: dict[str, int] = {}
        """For each own group, the last time from which all its standbys were bound for a lease."""
        self._answered_ms: dict[tuple[str, int, NodeId], int] = {}
        self._started_ms = boot_ms()
        self._heard_ms: dict[str, int] = {}
        self._promised_ms: dict[str, int] = {}
        self.is_deputy = False
        """What this node says of itself in each `Question`."""
        self.is_vital: Callable[[], bool] = lambda: False
        """Returns whether the cluster can decide no takeover without this node's vote."""
        if datagrams is not None:
            datagrams.on_message = self._receive

    def ask(self) -> None:
        """Ask the standbys of this node's volume groups for their promises."""
        rows, now_ms = self._rows(), self._boot_ms()
        own = [row for _, row in sorted(rows.items()) if row.primary == self._me]
        keys = {(row.id, row.epoch, standby.node_id) for row in own for standby in row.standbys}
        self._answered_ms = {key: ms for key, ms in self._answered_ms.items() if key in keys}
        self._heard_ms = {key: ms for key, ms in self._heard_ms.items() if key in rows}
        self._promised_ms = {key: ms for key, ms in self._promised_ms.items() if key in rows}
        self.renewed_ms = {key: ms for key, ms in self.renewed_ms.items() if key in rows}
        # A node gets a copy only from a primary that has saved it as a standby.
        self.renewed_ms |= {row.id: now_ms for row in own if not row.standbys}
        self.renewed_ms |= {row.id: now_ms for row in own if self.is_vital() and not row.is_lost}
        for node_id in sorted({node_id for _, _, node_id in keys}):
            epochs = sorted(
                (group_id, epoch) for group_id, epoch, other in keys if other == node_id
            )
            for at in range(0, len(epochs), GROUPS_AT_ONCE):
                some = dict(epochs[at : at + GROUPS_AT_ONCE])
                question = Question(
                    incarnation=self._incarnation,
                    asked_ms=now_ms,
                    epochs=some,
                    is_deputy=self.is_deputy,
                )
                self._send(node_id, question)

    def heard(self, group_id: str) -> None:
        """Note a sign of life of the primary. It may have renewed its lease until now."""
        self._heard_ms[group_id] = self._boot_ms()

    def silent_ms(self, group_id: str) -> int:
        """Return how long the primary has not been heard. An earlier process may have heard it."""
        return self._boot_ms() - self._heard_ms.get(group_id, self._started_ms)

    def binding_ms(self, group_id: str) -> int:
        """Return how much longer this node's promises keep it from taking the volume group over."""
        row = self._rows().get(group_id)
        return max(0, (binding_of(row) if row else BINDING_MS) - self.silent_ms(group_id))

    def _send(self, node_id: NodeId, message: Question) -> None:
        if self._datagrams is not None:
            self._datagrams.send(node_id, codec.encode(message))

    def _receive(self, sender: NodeId, data: bytes) -> None:
        try:
            message = codec.decode(data, Question, lenient=True)
        except codec.Undecodable as error:
            log.warning("node %s sent a message that is not about promises: %s", sender, error)
            return
        rows = self._rows()
        meant = [
            row for key, n in message.epochs.items() if (row := rows.get(key)) and row.epoch == n
        ]
        if message.is_answer:
            self._note(sender, message, [row for row in meant if row.primary == self._me])
        else:
            self._promise(sender, message, [row for row in meant if row.primary == sender])

    def _promise(self, primary: NodeId, question: Question, rows: list[VolumeGroup]) -> None:
        epochs = {row.id: row.epoch for row in rows if self._may_promise(row, question)}
        for group_id in epochs:
            self.heard(group_id)
            self._promised_ms[group_id] = self._heard_ms[group_id]
        if epochs:
            self._send(primary, evolve(question, epochs=epochs, is_answer=True))

    def _may_promise(self, row: VolumeGroup, question: Question) -> bool:
        """Return whether to promise. A deputy's tasks serve on unless a user wants the takeover, or
        it loses nothing.

        This process's last promise must still be in force, which proves that it made no offer.
        """
        if row.takeover is None or not row.is_lost:
            return row.standby(self._me) is not None
        is_bound = row.id in self._promised_ms and (
            self._boot_ms() - self._promised_ms[row.id] < 1_000 * row.lease_s
        )
        is_wanted = row.takeover.is_accepted or row.is_seized or bool(row.synchronous)
        return question.is_deputy and is_bound and not is_wanted

    def _note(self, standby: NodeId, answer: Question, rows: list[VolumeGroup]) -> None:
        if answer.incarnation != self._incarnation or answer.asked_ms > self._boot_ms():
            return
        for row in (row for row in rows if row.standby(standby)):
            key = row.id, row.epoch, standby
            self._answered_ms[key] = max(answer.asked_ms, self._answered_ms.get(key, 0))
            each = [
                self._answered_ms.get((row.id, row.epoch, standby.node_id))
                for standby in row.standbys
            ]
            if None not in each:
                renewed_ms = min(at_ms for at_ms in each if at_ms is not None)
                self.renewed_ms[row.id] = max(renewed_ms, self.renewed_ms.get(row.id, 0))
