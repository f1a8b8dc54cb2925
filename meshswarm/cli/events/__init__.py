"""`meshswarm events`."""
