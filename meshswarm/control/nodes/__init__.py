"""Judge nodes by their heartbeats, and take tasks off those that are down or drained."""
