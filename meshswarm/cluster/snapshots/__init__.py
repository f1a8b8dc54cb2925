"""Take snapshots of the state, and send them to managers that lag behind the log."""
