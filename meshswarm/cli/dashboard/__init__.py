"""`meshswarm dashboard`."""
