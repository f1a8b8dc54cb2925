"""Read, prepare, plan and deploy the stack of a Compose file."""
