"""Run the tasks that the cluster placed on this node, and report their status.

`agent.Agent` is the entry point. `plan` makes all decisions as pure functions, which the simulator
runs unchanged. `supervisor` carries them out, with one coroutine per task. `runtimes` run the
tasks. `session` talks to one manager at a time. `node.agent_features` adds the parts of features.

*Invariants:*

- A task is started at most once, and never again after it ended.
- A container or process without the labels of our node and cluster is never touched.
- The end of the agent ends no task. A restarted agent adopts what still runs.
- The loss of all managers ends no task, except for those with `stop_after`.

Deliberately absent: restarts (a replacement is a new task, which controllers make), placement, and
any state that the runtimes and the managers could not restore.
"""
