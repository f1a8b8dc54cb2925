"""Offer `reports.event_history` under the name that it has in the command line."""

from meshswarm.reports.event_history import Event, asked, changes, concerns, past

__all__ = ["Event", "asked", "changes", "concerns", "past"]
