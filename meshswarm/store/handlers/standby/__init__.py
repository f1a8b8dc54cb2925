"""Carry out the commands about volumes that have a standby."""
