"""`meshswarm client`: keys and credentials of people and programs."""
