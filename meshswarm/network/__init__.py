"""Decide where traffic goes: endpoints, names, and the rules for each node's kernel. Pure.

`routes` derives from the state what all nodes must know. `node_plan` turns that into the devices,
rules, names and ports of one node. `agent.network` carries the plan out.
"""
