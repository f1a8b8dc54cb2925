"""Carry a client's requests and pipes to a manager that answers."""
