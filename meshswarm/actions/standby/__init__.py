"""Ask for the state of standby copies, move and take over sets, and keep snapshots of them."""
