"""Decide which alerts fire. Pure."""
