"""Do this node's work as the primary or a standby of volume groups."""
