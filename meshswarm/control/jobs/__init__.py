"""Start the runs of jobs on schedule, and carry each run to its end."""
