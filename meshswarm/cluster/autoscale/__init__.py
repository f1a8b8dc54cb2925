"""Collect measures on the leader, and take the steps that `control.autoscale` decides."""
