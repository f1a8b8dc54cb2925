"""Run a manager: keep its log durable, send Raft's messages, and serve agents and clients.

*Invariants:* Nothing is sent before what it promises is durable (`consensus.driver`). A client is
answered only after its command is committed and applied (`consensus.proposals`). Only the leader's
control loop proposes placements (`control_loop`). An agent gets its full set of assignments only
from a view as new as the leader's (`agents.sessions`).

This package makes no decisions about elections (`raft`), tasks (`control`) or the meaning of
commands (`store`). It calls these packages and carries out their results.
"""
