"""`meshswarm alert`: receivers of alerts, and what fires now."""
