"""Decide which alerts fire. `cluster.alerts` stores and delivers them."""
