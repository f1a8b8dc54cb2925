"""Change the nodes of a cluster: their membership, roles, availability and locks."""
