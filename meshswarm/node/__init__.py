"""Run a node: join the core and the features, and start and stop them together."""
