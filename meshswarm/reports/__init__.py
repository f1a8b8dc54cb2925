"""Events, names and amounts in words, for the command line and the dashboard. Pure.

Tables, colours and pages are left to them.
"""
