"""Let the replicas of a service follow its load and a schedule."""
