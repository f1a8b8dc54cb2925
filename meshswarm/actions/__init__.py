"""Carry out the changes that users ask for."""
