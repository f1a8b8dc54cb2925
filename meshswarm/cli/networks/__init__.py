"""`meshswarm network`."""
