"""Simulate placement in small, full clusters, with the real control loop and store.

`story` draws what happens, `user` does it, `agents` stand in for the nodes, and `cluster` lets time
pass. `stays` and `judges` check the outcome with the arithmetic of `capacity`.
"""
