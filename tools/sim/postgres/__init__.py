"""The world with `standby: postgres`: production's primaries and standbys on a model of the WAL."""
