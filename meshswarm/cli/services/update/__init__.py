"""The command `service update`."""
