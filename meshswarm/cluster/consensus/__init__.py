"""Drive Raft: get commands into the log, apply them, and compare the managers' states."""
