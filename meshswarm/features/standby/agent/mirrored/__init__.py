"""The work of primaries and standbys on mirrored volume groups, and the pool that they drive."""
