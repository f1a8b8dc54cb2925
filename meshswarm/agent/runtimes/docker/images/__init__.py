"""Get the images of this node's containers into its engine."""
