"""The settings of the shop, and its entry point for gunicorn."""
