"""Simulate small clusters whose services keep their volumes on standbys.

Managers, agents and the `GroupKeeper` are those of production. `storage` replaces the engine's
volumes, and `hosts` the fence and the datagrams. `users` and `faults` keep a `world` busy, and
`ledger` checks its data. `tools.sim.mirrored` and `tools.sim.postgres` add the ways of copying.
"""
