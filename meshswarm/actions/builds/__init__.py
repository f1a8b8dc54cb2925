"""Build the images of a stack, on this host or on a node."""
