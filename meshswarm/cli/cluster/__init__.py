"""`meshswarm cluster` and `meshswarm journal`: the managers and their log."""
