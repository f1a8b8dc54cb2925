"""`meshswarm volume`, and what other commands say about volumes."""
