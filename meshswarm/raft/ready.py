"""Define `Ready`, the work that the core hands to the program that drives it (the embedder).

The embedder's duties, in this order for each `Ready`:

1. Send `messages` at once. Nothing in them promises durability.
2. In one durable write, save `snapshot`, then `entries` (which replace everything from the first
   one's index on), then `hard_state`. When the write is durable, call `core.persisted(token)`, and
   only then send the messages that it returns.
3. Restore the state from `snapshot`, and call `core.applied(snapshot.meta.index)`.
4. Apply `committed` in order, and call `core.applied(index)`. This need not wait for step 2,
   because committed entries are durable on a majority.
5. Answer `read_states` once `applied >= index`. Tell the clients in `rejected_reads` to ask
   elsewhere.
6. For each peer in `snapshot_requests`, call `core.send_snapshot(peer, snapshot)` with a snapshot
   that reaches the beginning of the log. Call `core.snapshot_moved(peer)` whenever the transfer
   progresses, and `core.snapshot_sent(peer, ok)` when it has ended.

Several `Ready`s may be under way. Their tokens must become durable in the order of issue.

Messages may be lost, repeated or reordered. But a message must never reach a later process of its
receiver, nor arrive after a message of a later process of its sender. `mesh` ensures both.
"""

from collections import deque
from typing import assert_never

from attrs import frozen

from meshswarm.ids import Index, NodeId
from meshswarm.raft.messages import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    Removed,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from meshswarm.raft.types import Entry, HardState, Role, Snapshot


@frozen
class SoftState:
    """The leader, as this node sees it, and the role of this node."""

    leader: NodeId | None
    role: Role
    removed: bool = False
    """Whether this node was removed and another member knows it. The embedder should then stop
    it."""


@frozen
class ReadState:
    """The read `context` may be served once everything up to `index` is applied (thesis section
    6.4)."""

    context: object
    index: Index


@frozen(kw_only=True)
class Ready:
    """One batch of work."""

    token: int | None = None
    """The number of the write that this batch needs; None if nothing has to be saved."""
    soft_state: SoftState | None = None
    hard_state: HardState | None = None
    """Set if, and only if, `token` is set."""
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    messages: tuple[Message, ...] = ()
    committed: tuple[Entry, ...] = ()
    read_states: tuple[ReadState, ...] = ()
    rejected_reads: tuple[object, ...] = ()
    """The contexts of reads that cannot be confirmed any more, because this node no longer
    leads."""
    snapshot_requests: tuple[NodeId, ...] = ()
    """The peers that need a snapshot, because their next entry was compacted away."""


# --- messages that wait until what they promise is durable ----------------------------------------
# Only `Outbox` decides which messages wait. The embedder gets a waiting message from `persisted`
# and nowhere else, so it cannot send the message too early.


def waits_for_disk(message: Message) -> bool:
    """Return whether `message` promises something that must be durable before the message leaves.

    - A vote, and a request for one, promise (term, vote). A candidate that forgot its campaign
      could win the same term twice. Pre-votes promise nothing.
    - An append reply promises entries, truncations and snapshots. A refusal waits too, because it
      shows the term.
    - A leader's append promises nothing. Its term is durable since the election, and its own
      entries count only once they are durable (thesis section 10.2.1). Heartbeats change nothing
      durable either.
    - A `Removed` stops its receiver. If the sender forgot the removal, nobody might know of it.
    """
    match message:
        case AppendEntries() | Heartbeat() | HeartbeatReply() | InstallSnapshot() | TimeoutNow():
            return False
        case AppendReply() | Removed():
            return True
        case RequestVote() | VoteReply():
            return not message.pre_vote
        case _:
            assert_never(message)


class Outbox:
    """Separates messages that may leave at once from those that wait for a token.

    Tokens count up from 1 and become durable in order.
    """

    def __init__(self) -> None:
        self._now: list[Message] = []
        self._after_write: list[Message] = []
        self._waiting: deque[tuple[int, list[Message]]] = deque()
        self._last_token = 0
        self.is_empty = True
        """Whether the next `take` would return no message."""

    def send(self, message: Message) -> None:
        """Add a message, which leaves as soon as it may."""
        self.is_empty = False
        if waits_for_disk(message):
            self._after_write.append(message)
        else:
            self._now.append(message)

    def take(self, *, writes: bool) -> tuple[int | None, tuple[Message, ...]]:
        """Return a new token if this batch `writes` (else None), and the messages to send at once.

        Without a write of its own, a waiting message waits for the newest write under way, which
        may contain entries that the message promises. If no write is under way, everything is
        durable already. A repeated message replaces the earlier one, because the leader keeps
        asking while a disk may hang for hours.
        """
        token = None
        held, self._after_write = self._after_write, []
        if writes:
            self._last_token = token = self._last_token + 1
            self._waiting.append((token, held))
        elif self._waiting:
            waiting = self._waiting[-1][1]
            waiting[:] = [*(message for message in waiting if message not in held), *held]
        else:
            self._now += held
        messages = tuple(self._now)
        self._now.clear()
        self.is_empty = True
        return token, messages

    def persisted(self, token: int) -> list[Message]:
        """Return the messages that waited for writes up to `token`, in order."""
        assert token <= self._last_token, f"token {token} persisted, last issued {self._last_token}"
        released: list[Message] = []
        while self._waiting and self._waiting[0][0] <= token:
            released += self._waiting.popleft()[1]
        return released
