"""`meshswarm job`."""
