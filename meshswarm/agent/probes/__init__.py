"""Check whether this node's tasks are started, alive and ready."""
