"""Poll repositories on the leader, and deploy their stacks in child processes."""
