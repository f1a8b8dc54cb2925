"""Make the backups, and carry out the restores and drills, that the log asks for."""
