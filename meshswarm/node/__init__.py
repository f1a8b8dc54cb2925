"""Run a node: join the core and the features, and start and stop them together.

Begin with `lifecycle`. `leader_features` and `agent_features` are the only places that add features
to a running node. `start` and `role` decide whether the node is a manager or a worker.
"""
