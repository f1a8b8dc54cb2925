"""Carry out the steps of pools on the leader, and call their providers.

`features.pools.decide` makes the decisions. The contract of providers is in
`docs/node-autoscale.md`.
"""
