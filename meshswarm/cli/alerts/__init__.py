"""`meshswarm alert`: receivers of alerts, and the alerts that fire now."""
