"""Build images with a Docker engine. Clients use this package for their own engine too."""
