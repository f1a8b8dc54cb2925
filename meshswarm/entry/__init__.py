"""Decide what the HTTP entry serves: labels, rules, the owners of hosts, certificates. Pure.

`labels` reads one service, and `routing` joins all services. `features.entry.agent` gives the
result to Traefik, and `features.entry.leader` orders the certificates.
"""
