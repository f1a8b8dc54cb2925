"""Answer requests about this node's tasks: logs, pipes and statistics."""
