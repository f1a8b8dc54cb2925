"""Serve the agents: their sessions, heartbeats and routes, and the calls relayed to them."""
