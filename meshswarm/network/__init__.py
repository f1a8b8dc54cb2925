"""Decide where traffic goes: endpoints, names, and the rules for each node's kernel. Pure.

`routes` derives from the state what all nodes must know. `outlook` adds what one node knows by
itself. From that follow the node's `devices`, `rules`, `zones` and `ingress` ports, which
`agent.network` puts in force.
"""
