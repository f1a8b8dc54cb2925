"""Push images to the nodes, without a registry."""
