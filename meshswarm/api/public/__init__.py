"""Serve the dashboard at its public address, where only passkeys log in.

Requests come from the entry, through a tunnel of its node. They meet a gate and routes of their
own, so tokens, metrics and Docker's API do not exist for them.
"""
