"""Show and free what takes space on the nodes: `prune`, and `volume ls|inspect|rm|prune`."""
