"""Put events and tasks into words, for the command line and the dashboard. Pure.

These front ends add tables, colours and pages. `formats.wording` formats sizes and durations.
"""
