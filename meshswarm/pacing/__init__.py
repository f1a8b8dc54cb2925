"""Share a process's time between the event loop and long work."""
