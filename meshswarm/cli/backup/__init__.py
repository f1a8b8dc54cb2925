"""`meshswarm backup`, `cluster backup` and `cluster restore`."""
