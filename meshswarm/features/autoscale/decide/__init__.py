"""Decide how many replicas a service needs for its load. Pure."""
