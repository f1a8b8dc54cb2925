"""List who may call which method of another node's agent. One module for each topic."""
