"""Let nodes join, change their roles, upgrade and leave, and recover a lost majority."""
