"""Translate between Docker's `ServiceSpec` and ours, in both directions. Pure.

Neither can say everything that the other can. `writing` keeps what only Docker's says, and
`changes` keeps what only ours says and puts the steps together.
"""
