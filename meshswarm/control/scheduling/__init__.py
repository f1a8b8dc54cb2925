"""Choose a node for each task: filter the nodes, rank them, and preempt less important tasks.

`units` finds the tasks that must share a node. `claims` derives the capacity that counts as taken
before a task has it. `fit` says why a node refuses a unit, by the load that `occupancy` gives.
"""
