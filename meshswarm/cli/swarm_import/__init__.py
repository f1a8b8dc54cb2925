"""`meshswarm import swarm`: write Compose files for what a Docker swarm runs."""
