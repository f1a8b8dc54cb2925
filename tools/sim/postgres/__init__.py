"""The world with `standby: postgres`: production's owners and standbys on a model of the WAL."""
