"""Cause the faults of a run. `drawing` chooses them, and each other module has one kind."""
