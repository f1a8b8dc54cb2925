"""Find the cluster that a client uses, with its keys, and connect to it."""
