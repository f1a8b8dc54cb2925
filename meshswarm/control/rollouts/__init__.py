"""Replace a service's tasks by those of another revision, a few slots at a time."""
