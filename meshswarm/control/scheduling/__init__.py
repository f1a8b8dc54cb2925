"""Choose a node for each task: filter the nodes, rank them, and make room."""
