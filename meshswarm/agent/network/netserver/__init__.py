"""The netserver: one process per node that answers names and forwards published ports.

It outlives the agent, and serves the last `network.served.Served` that it got. `server` takes the
agent's requests; `resolver` and `forwarding` do the work. The agent's side is `netserver_client`.

*Invariant:* only the process that its `directory` names listens on ports. Any other ends by itself.

Deliberately absent: knowledge of the cluster, a cache of names, and imports of ZeroMQ or Docker.
"""
