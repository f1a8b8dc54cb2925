"""`meshswarm deploy`, `plan`, `stack` and `compose`."""
