"""Decide what the leader changes in the cluster.

`decide(view, dirty, liveness, policy, now_ms)` makes one pass and returns its commands. The order
of a pass: the records of owners and `volumes`, then `nodes`, `standby` and `jobs`; then for each
service `services` (with `rollouts`), `scheduling` and the removal of old rows; then an explanation
for each waiting task; finally the nodes of `standby` copies, and the outcomes of `stack_revisions`.

*Invariants:*

- A pass is a pure function of its arguments.
- It is level-triggered: it computes what is missing from the view. So a lost wake-up, a pass that
  was cut short or a new leader loses nothing.
- The controllers work one after the other on a copy of the view, so tasks are created and placed
  in one batch. But a pass that switches a group's primary, or gives up a transfer, places no tasks.
- A second pass over the result decides nothing, unless the first one was cut short.
- A slot has at most one live task, or an old and a new one if its service starts first.
- Claims on a node's capacity are derived from the view, and `scheduling.fit` judges by them.
- The cost of a pass follows the size of the change, not of the cluster.

`pass_state.Kept` keeps results for the next pass, to save time. It never changes a decision.

Deliberately absent: clocks, heartbeats and probes (`cluster` passes them in as values), and the
decisions of agents (`agent.plan`).
"""
