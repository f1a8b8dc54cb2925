"""Decide how many replicas a service needs for its load. `cluster.autoscale` measures and acts."""
