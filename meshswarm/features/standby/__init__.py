"""Keep copies of volumes on other nodes, from which their tasks start when a host is lost."""
