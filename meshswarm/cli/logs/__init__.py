"""`meshswarm logs`, and the output of tasks for other commands."""
