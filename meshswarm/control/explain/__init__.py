"""Explain the decisions of the leader, for `why` and the dashboard."""
