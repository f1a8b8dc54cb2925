"""Read the clock, and share a process's time between the event loop and long work."""
