"""Save the state that the agent needs after a restart."""
