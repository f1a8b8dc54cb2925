"""Carry out the steps of pools on the leader, and call their providers.

`control.pools` makes the decisions. The contract of providers is in `docs/node-autoscale.md`.
"""
