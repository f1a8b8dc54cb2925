"""Predict what a change or a failure would do, for `simulate` and `plan`.

A forecast runs production's controllers and agents on a copy of the state, with a virtual clock and
simulated hosts. The fault simulator in `tools/sim` builds on the same parts.
"""
