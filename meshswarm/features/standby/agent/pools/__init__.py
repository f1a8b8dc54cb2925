"""Provide the volumes, the retained data and the health of every kind of volume pool."""
