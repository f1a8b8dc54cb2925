"""Offer `reports.transfer_events` under the name that it has in the command line."""

from meshswarm.reports.transfer_events import transfer_events

__all__ = ["transfer_events"]
