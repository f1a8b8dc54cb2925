"""Each migration is one release. The bench leaves out those of later releases."""
