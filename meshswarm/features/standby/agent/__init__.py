"""Do this node's work as the owner or a standby of volume sets."""
