"""Run a cluster of several nodes on this host, for `meshswarm dev`."""
