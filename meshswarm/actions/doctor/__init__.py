"""Judge the facts about a cluster and a host, for `meshswarm doctor`."""
