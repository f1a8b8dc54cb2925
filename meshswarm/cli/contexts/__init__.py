"""`meshswarm context`, and how each command finds its cluster."""
