"""Implement `Servers` with real PostgreSQL, in containers and plain folders."""
