"""Check the rules of a simulated cluster from outside.

`raft` checks consensus, `state` the replicated state and the running tasks, `history` and
`register_history` the answers that clients got. `linearizability` judges any recorded history, also
that of real processes.
"""
