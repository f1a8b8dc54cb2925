"""Collect measures on the leader, and take the steps that `features.autoscale.decide` decides."""
