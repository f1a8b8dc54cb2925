"""Read the output of tasks, for all front ends: choose tasks, merge lines, and name gaps."""
