"""Resolve a project into the form that `docker compose config` prints."""
