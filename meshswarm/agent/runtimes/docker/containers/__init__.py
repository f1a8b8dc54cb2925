"""Translate a task into a container, and look after that container while it runs."""
