"""Decide which alerts fire. `features.alerts.leader` stores and delivers them."""
