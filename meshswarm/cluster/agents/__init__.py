"""Serve the agents: their sessions, heartbeats and routes, and calls on their way to them."""
