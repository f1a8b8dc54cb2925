"""What the command line and the dashboard both tell of a cluster: events, names and amounts. Pure.

Tables, colours and pages are left to them.
"""
