"""Save what the agent's next process must know."""
