"""Simulate whole clusters whose volume groups are mirrored by the real core.

`process` replaces the mirror process, `journal` ext4, and `pool` the node's side of both. `ledger`
judges the images. Hosts, users and most faults are those of `tools.sim.standby`.
"""
