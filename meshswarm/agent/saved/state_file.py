"""Save what an agent's next process needs: assignments, statuses, epoch and last contact."""

import logging
import threading
from collections.abc import Iterable
from pathlib import Path

from attrs import Factory, frozen

from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.procfs import boot_id
from meshswarm.agent.saved.state_keys import StateKeys, write_atomically
from meshswarm.agent.task_record import Records, TaskRecord
from meshswarm.errors import Corrupt, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import ClusterId, NodeId, TaskId
from meshswarm.model.task import TaskStatus
from meshswarm.pacing.waiting import unhurried
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

# --- assignments and statuses ---------------------------------------------------------------------
# The file only saves time: the runtimes and the managers know the truth. So it is not synced to
# disk, and a damaged file is ignored.

AT_ONCE = 100
"""This number of records is encoded without a pause."""

SHARE = 0.5
"""With more records, the thread works for this share of the time, and pauses for the rest."""


@frozen(kw_only=True)
class Memory:
    """The content of the file."""

    cluster_id: ClusterId
    node_id: NodeId
    assignments: tuple[Assignment, ...] = ()
    statuses: dict[TaskId, TaskStatus] = Factory(dict)


@frozen
class _Encoded:
    """A record as it was last written."""

    assignment: Assignment
    assignment_bytes: bytes
    status: TaskStatus
    status_bytes: bytes
    """The task's id, then its status."""


class MemoryFile:
    """The file `state.cbor` in the agent's data directory."""

    def __init__(
        self, path: Path, cluster_id: ClusterId, node_id: NodeId, keys: StateKeys | None = None
    ) -> None:
        self._path = path
        self._keys = keys or StateKeys()
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._encoded: dict[TaskId, _Encoded] = {}
        self._lock = threading.Lock()

    def load(self) -> dict[TaskId, TaskRecord]:
        """Return the saved records, none of them confirmed; empty if the file cannot be used."""
        try:
            memory = codec.decode(self._keys.read(self._path), Memory)
        except FileNotFoundError:
            return {}
        except (Corrupt, codec.Undecodable) as error:
            log.warning("forgot my assignments, file=%s: %s", self._path, error.message)
            return {}
        if (memory.cluster_id, memory.node_id) != (self._cluster_id, self._node_id):
            log.warning("file=%s is of node=%s, not mine", self._path, memory.node_id)
            return {}
        return {
            a.task.id: TaskRecord(
                task_id=a.task.id,
                assignment=a,
                told_at_ms=a.task.created_at_ms,
                status=memory.statuses.get(a.task.id, a.task.status),
            )
            for a in memory.assignments
        }

    def save(self, records: Records) -> None:
        """Write the records that have an assignment.

        This may be called from any thread; raises OSError.
        """
        with self._lock:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._keys.write(self._path, self.encoded(records))

    def encoded(self, records: Records) -> bytes:
        """Return the file's data, a `Memory`. Only what changed since the last call is encoded
        again."""
        kept: dict[TaskId, _Encoded] = {}
        for some in _in_steps(sorted(records)):
            for task_id in some:
                record = records[task_id]
                if record.assignment is not None:
                    known = self._encoded.get(task_id)
                    kept[task_id] = _encoded(task_id, record.assignment, record.status, known)
        self._encoded = kept
        head = {"node_id": self._node_id, "cluster_id": self._cluster_id}
        parts = [codec.dumps(part) for pair in head.items() for part in pair]
        parts += [codec.dumps("assignments"), codec.array_head(len(kept))]
        parts += [encoded.assignment_bytes for encoded in kept.values()]
        parts += [codec.dumps("statuses"), codec.map_head(len(kept))]
        parts += [encoded.status_bytes for encoded in kept.values()]
        return b"".join([codec.map_head(4), *parts])


def _in_steps(task_ids: list[TaskId]) -> Iterable[list[TaskId]]:
    """Divide the ids into steps. If there are several, pause after each for other threads."""
    steps = [task_ids[start : start + AT_ONCE] for start in range(0, len(task_ids), AT_ONCE)]
    return unhurried(steps, SHARE) if len(steps) > 1 else steps


def _encoded(
    task_id: TaskId, assignment: Assignment, status: TaskStatus, known: _Encoded | None
) -> _Encoded:
    """Encode a record. An assignment that has not changed since `known` is not encoded again."""
    if known is None or known.assignment is not assignment:
        assignment_bytes = codec.encode(assignment)
    elif known.status is status:
        return known
    else:
        assignment_bytes = known.assignment_bytes
    status_bytes = codec.dumps(task_id) + codec.encode(status)
    return _Encoded(assignment, assignment_bytes, status, status_bytes)


# --- the epoch ------------------------------------------------------------------------------------
# Managers number the epochs of a cluster: 0, and a larger number after each recovery from a lost
# quorum. Managers of an earlier epoch have an outdated state. If several of them return together,
# they may even form a quorum. The node remembers the latest epoch, so that it obeys none of them.


class EpochFile:
    """The file `epoch` in the agent's data directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._latest = self._load()

    def check(self, epoch: int, manager: str) -> None:
        """Remember the epoch of this manager, durably.

        :raises Unavailable: if it is earlier than one that another manager has named.
        """
        if epoch < self._latest:
            raise Unavailable(f"{manager} has the state from before the cluster was recovered")
        if epoch > self._latest:
            self._latest = epoch
            self._save()

    def _load(self) -> int:
        try:
            return int(self._path.read_text("ascii"))
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            log.warning("cannot read which recovery was the latest: %s", error)
            return 0

    def _save(self) -> None:
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_file(self._path, f"{self._latest}\n".encode())
        except OSError as error:  # this process still knows it
            log.warning("cannot note the latest recovery for the next start: %s", error)


# --- the last contact with a manager --------------------------------------------------------------
# The time is noted by a clock that survives the agent's restart. Only the agent's next process on
# the same boot can use the note. When the host stops, so do its tasks.

boot_ms = procfs.boot_ms


class ContactFile:
    """The file `contact` in the agent's data directory: the id of the boot, and the time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved_ms: int | None = None

    def load(self) -> int | None:
        """Return the last contact of an earlier process; None if there was none on this boot."""
        try:
            boot, _, instant = self._path.read_text().strip().partition(" ")
            return int(instant) if boot == boot_id() else None
        except OSError, ValueError:
            return None

    def save(self, contact_ms: int) -> None:
        """Note the last contact; raise OSError if that fails."""
        if contact_ms != self._saved_ms:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_atomically(self._path, f"{boot_id()} {contact_ms}\n".encode())
            self._saved_ms = contact_ms
