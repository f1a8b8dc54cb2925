"""Serve Prometheus: the metrics of a manager and its cluster, and the discovery of targets."""
