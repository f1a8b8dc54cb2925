"""`meshswarm service autoscale`, and what other commands say about autoscaled services."""
