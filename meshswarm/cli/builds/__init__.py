"""Build the images of a Compose file for `deploy`, and hand them to the cluster."""
