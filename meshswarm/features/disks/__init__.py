"""Show and free what takes space on the nodes."""
