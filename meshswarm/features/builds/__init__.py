"""Build images, on a node or with the client's own engine."""
