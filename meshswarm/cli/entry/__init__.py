"""`meshswarm entry`, and the part of `deploy` that is about HTTP routes."""
