"""Ask for the state of standby copies; move, take over and snapshot volume groups."""
