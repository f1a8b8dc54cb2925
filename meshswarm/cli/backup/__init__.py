"""`meshswarm cluster backup` and `cluster restore`."""
