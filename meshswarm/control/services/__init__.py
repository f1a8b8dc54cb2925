"""Keep a task in each slot of a service: create, restart and remove tasks."""
