"""Decide when a pool gets or loses a node. Pure.

`room` tries tasks on real and imagined nodes with the scheduler's filters. `provider_answers` turns
what a provider said into the pool's state. `down_hosts` guards hosts that may only be cut off, and
`steps` decides the rest. `cluster.pools` calls the providers.
"""
