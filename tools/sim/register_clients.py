"""The clients of a bare world. They read and write a few registers and record what they see."""

import random

from meshswarm.errors import OutcomeUnknown, Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.store.commands import RegisterNode, UpdateNode
from tools.sim.checkers.register_history import KEYS, LABEL
from tools.sim.clients import Caller
from tools.sim.process import SharedParts

BURSTS = (1, 1, 4)
"""How many writes are sent at once without waiting for answers. If the leader then fails, some of
them are only in its own log, and lost."""

READING = (0.2, 0.4, 0.95)
"""The possible shares of reads. A client that only reads is never held up by its own writes."""


class RegisterClient:
    """One client with one operation at a time."""

    def __init__(self, caller: Caller, shared: SharedParts, rng: random.Random) -> None:
        self.id, self.loop = caller.id, caller.loop
        self.is_busy = True
        """Whether an operation waits for its answer, or the last read is still to come."""
        self._caller, self._shared, self._rng = caller, shared, rng
        self._history = shared.checkers.registers
        self._wants = True
        self._count = 0
        self._reading = rng.choice(READING)
        self.loop.spawn(self._use())

    def rest(self) -> None:
        """Stop writing, and read once more."""
        self._wants = False

    async def _use(self) -> None:
        for key in KEYS:
            await self._write(key, "make", _register(key), None)
        while self._wants:
            await self.loop.sleep(self._rng.randrange(1, self._shared.shape.think_ms))
            await self._work()
        await self._read()
        self.is_busy = False

    async def _work(self) -> None:
        if self._rng.random() < self._reading:
            await self._read()
        elif self._rng.random() < 0.7:
            key, command, value = self._next_write()
            await self._write(key, "write", command, value)
        else:
            for _ in range(self._rng.choice(BURSTS)):
                self.loop.spawn(self._try(*self._next_write()))

    def _next_write(self) -> tuple[str, UpdateNode, str]:
        self._count += 1
        value, key = f"{self.id}.{self._count}", self._rng.choice(KEYS)
        return key, UpdateNode(node_id=NodeId(key), labels={LABEL: value}), value

    async def _read(self) -> None:
        since = self._history.instant()
        view = await self._caller.read()
        self._history.reads(self.id, since, view)

    async def _write(
        self, key: str, kind: str, command: RegisterNode | UpdateNode, value: str | None
    ) -> None:
        call = self._history.begins(self.id, key, kind, value)
        self._history.ends(call, await self._caller.propose(command))

    async def _try(self, key: str, command: UpdateNode, value: str) -> None:
        """Write once, without a request number and without repeating a failed attempt."""
        call = self._history.begins(self.id, key, "write", value)
        try:
            self._history.ends(call, await self._caller.propose_once(command))
        except OutcomeUnknown:
            return
        except Unavailable:
            self._history.ends(call, None)


def _register(key: str) -> RegisterNode:
    """Return the command that creates a register if it does not exist."""
    return RegisterNode(
        node_id=NodeId(key),
        name=key,
        role=NodeRole.WORKER,
        address="",
        incarnation=1,
        labels={},
        description=NodeDescription(hostname=key),
    )
