"""`meshswarm network`, and what other commands say about networks."""
