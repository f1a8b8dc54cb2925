"""Records what the clients of a bare world read and write, and checks that it is linearizable.

A register is the row of a node with one label, the smallest object in the store. The check
(`register_checker`) does not use log indexes, and relies on no node.
"""

from collections.abc import Iterable, Iterator

from attrs import define, evolve, field

from meshswarm.forecast.clock import Violation
from meshswarm.ids import NodeId
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import View
from tools.sim.checkers.linearizability import Operation
from tools.sim.checkers.registers import check_register

KEYS = ("k1", "k2")
LABEL = "v"


@define(eq=False)
class RegisterHistory:
    """The operations of all clients."""

    answered: list[Operation] = field(factory=list)
    _open: dict[int, Operation] = field(factory=dict)
    """Writes without an answer, by the time of their call. Some never get one."""
    _instant: int = 0

    def instant(self) -> int:
        """Return the next number. Each event gets its own, in the order in which they happen."""
        self._instant += 1
        return self._instant

    def begins(self, client: str, key: str, kind: str, value: str | None) -> int:
        """Record that a client starts a write. Return the number of the call."""
        call = self.instant()
        self._open[call] = Operation(
            client=client, key=key, kind=kind, value=value, invoked=call, returned=None
        )
        return call

    def ends(self, call: int, outcome: Outcome | None) -> None:
        """Record the outcome of a write. None means that it surely had no effect."""
        began = self._open.pop(call)
        if outcome is not None:
            self._answer(began, began.invoked, outcome.refusal is None)

    def reads(self, client: str, since: int, view: View) -> None:
        """Record that a client has read all registers at once. It had asked at `since`."""
        for key in KEYS:
            operation = Operation(client=client, key=key, kind="read", invoked=0, returned=None)
            self._answer(operation, since, value_in(view, key))

    def _answer(self, asked: Operation, since: float, result: object) -> None:
        answered = Operation(
            client=asked.client,
            key=asked.key,
            kind=asked.kind,
            value=asked.value,
            result=result,
            invoked=since,
            returned=self.instant(),
        )
        self.answered.append(answered)

    def check(self) -> None:
        """Raise `Violation` unless the history is linearizable."""
        everything = [*self.answered, *self._open.values()]
        for key in KEYS:
            fault = check_register(_writes_and_reads(everything, key), initial=None)
            if fault is not None:
                raise Violation(f"`{key}` is not linearizable: {fault}")


def _writes_and_reads(operations: Iterable[Operation], key: str) -> Iterator[Operation]:
    """Yield the history of one register as reads and writes.

    Several clients try to create the register, and only the first attempt has an effect. So all
    attempts count as a single write of the empty value, between the first call and the first
    answer.
    """
    makes: list[Operation] = []
    for operation in operations:
        if operation.key == key and operation.kind == "make":
            makes.append(operation)
        elif operation.key == key and (operation.kind == "read" or operation.result is not False):
            yield operation
    if makes:
        answers = [operation.returned for operation in makes if operation.returned is not None]
        yield evolve(
            makes[0],
            kind="write",
            value="",
            invoked=min(operation.invoked for operation in makes),
            returned=min(answers, default=None),
        )


def value_in(view: View, key: str) -> str | None:
    """Return the value of the register; None if it does not exist."""
    row = view.nodes.get(NodeId(key))
    return None if row is None else row.labels.get(LABEL, "")
