"""Move data between this node and the repository."""
