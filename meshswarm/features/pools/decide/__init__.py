"""Decide when a pool gets or loses a node. Pure.

`capacity` tries tasks on real and imagined nodes with the scheduler's filters, and protects nodes
that hold something. `provider_answers` turns what a provider said into the pool's state, and
protects hosts that are down, since they may be merely cut off. `steps` decides the rest.
`features.pools.leader` calls the providers.
"""
