"""Cut off and end tasks whose lease has run out, even if their agent is dead or frozen.

`renewals` is the agent's part, and gives each task's deadline to a `Fence`. On a real host that is
the `watchdog`, a process of its own, which keeps the deadlines in the `kernel` too.
"""
