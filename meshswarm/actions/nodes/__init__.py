"""Change the nodes of a cluster: their members, roles, tasks, pools and locks."""
