"""Connect a node's tasks with those of other nodes, as the package `network` has planned.

`traffic` follows the routes, and `kernel` writes devices and rules. The netserver, a process that
outlives the agent, answers names and forwards the connections that the kernel cannot.
"""
