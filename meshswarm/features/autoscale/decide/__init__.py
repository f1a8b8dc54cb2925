"""Decide how many replicas a service needs for its load. `features.autoscale.leader` measures and
acts."""
