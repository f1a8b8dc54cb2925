"""Back up the state, data and images of a cluster, and bring them back."""
