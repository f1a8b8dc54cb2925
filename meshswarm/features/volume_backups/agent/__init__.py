"""Make backups of this node's volumes, keep backups as files, and stage them for a restore."""
