"""Enable backups, make them, and bring data back from them."""
