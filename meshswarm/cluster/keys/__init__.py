"""Keep a manager's data and the cluster's secrets encrypted."""
