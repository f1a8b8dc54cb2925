"""Check whether a history of a register is linearizable, without a search (Gibbons and Korach
1997).

Each value is written only once. So its write and all reads of it form a group. Between the first
answer and the last call of the group, the register surely had this value: that is the *zone* of the
value. Groups whose operations all overlap have no zone.

A history is linearizable if no two zones overlap, and if no group without a zone lies completely
within a zone. This takes n log n steps. The search in `linearizability` can take too long if there
are many writes at once without a known outcome.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable
from itertools import pairwise

from attrs import define

from tools.sim.checkers.linearizability import Operation

NEVER, ALWAYS = float("inf"), float("-inf")


@define
class _Cluster:
    """The group of operations with one value."""

    value: Hashable
    written_at: float | None = None
    """When the write was called; None if nobody wrote the value."""
    first_answer: float = NEVER
    last_call: float = ALWAYS
    first_read: float = NEVER
    """When the first read of the value was answered."""

    def take(self, operation: Operation) -> None:
        """Add an operation."""
        returned = NEVER if operation.returned is None else operation.returned
        self.first_answer = min(self.first_answer, returned)
        self.last_call = max(self.last_call, operation.invoked)
        if operation.kind == "write":
            assert self.written_at is None, f"{self.value!r} is written twice"
            self.written_at = operation.invoked
        else:
            self.first_read = min(self.first_read, returned)


def check_register(operations: Iterable[Operation], initial: Hashable) -> str | None:
    """Return what contradicts linearizability in the history of one register; None if it is
    linearizable.

    No value may be written twice, and the initial value not at all. A write without an answer is
    ignored if nobody read its value.
    """
    clusters = _clusters(operations, initial)
    for cluster in clusters:
        if cluster.written_at is None:
            return f"{cluster.value!r} was read, and never written"
        if cluster.first_read < cluster.written_at:
            return f"{cluster.value!r} was read before it was written"
    zones = sorted(
        (cluster.first_answer, cluster.last_call, repr(cluster.value))
        for cluster in clusters
        if cluster.first_answer < cluster.last_call
    )
    for (_, end, earlier), (begin, _, later) in pairwise(zones):
        if begin < end:
            return f"{earlier} was there until {end:g}, and {later} from {begin:g} on"
    return _swallowed(clusters, zones)


def _clusters(operations: Iterable[Operation], initial: Hashable) -> list[_Cluster]:
    by_value: dict[Hashable, _Cluster] = {}
    unread = defaultdict[Hashable, bool](lambda: True)
    for operation in operations:
        value = operation.value if operation.kind == "write" else operation.result
        by_value.setdefault(value, _Cluster(value)).take(operation)
        if operation.kind == "read" or operation.returned is not None:
            unread[value] = False
    if initial in by_value:
        first = by_value[initial]
        assert first.written_at is None, f"{initial!r} is written, and was there before"
        first.written_at = first.first_answer = ALWAYS
    return [cluster for value, cluster in by_value.items() if not unread[value]]


def _swallowed(clusters: list[_Cluster], zones: list[tuple[float, float, str]]) -> str | None:
    """Return a sentence about a value that must have been there while the register had another
    one."""
    for cluster in clusters:
        begin, end = cluster.last_call, cluster.first_answer
        if begin > end:
            continue
        for zone_begin, zone_end, value in zones:
            if zone_begin < begin and end < zone_end:
                return (
                    f"{cluster.value!r} was there between {begin:g} and {end:g}, where {value} "
                    f"was from {zone_begin:g} to {zone_end:g}"
                )
    return None
