"""Keep each slot on the node that has its data."""
