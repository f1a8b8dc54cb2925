"""Run whole clusters of production code in a deterministic simulation.

One seed determines a run: the cluster's size and limits (`shape`), what users ask for (`clients`,
`register_clients`) and every fault (`faults`). Equal seeds give equal runs, to the last message.

The simulation replaces only what a process gets from outside: time and the event loop (`clock`),
the network (`network`, `endpoint`), disks (`disk`, `journal`), containers (`hosts`, `runtime`) and
random numbers. `process` starts a manager and an agent on a simulated host, as `node` does on a
real one. Nothing in this package decides what a node does. `clock`, `disk`, `hosts`, `runtime` and
`shape` are in `meshswarm.forecast`, which needs them too.

A run has two phases (`run`). In the first, faults happen and no safety rule may be broken. Then all
faults end, and the cluster must reach the state that users asked for.

`checkers` watch from outside: messages, disks, committed entries and running tasks. They never ask
a node for its opinion.
"""
