"""`meshswarm simulate`."""
