"""The work of owners and standbys on the sets that PostgreSQL streams."""
