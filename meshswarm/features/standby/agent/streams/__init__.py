"""The work of primaries and standbys on the volume groups that PostgreSQL streams."""
