"""Decide what the HTTP entry serves: labels, rules, the owners of hosts, certificates. Pure.

`labels` reads one service, and `routing` joins all services. `agent.entry` gives the result to
Traefik, and `cluster.certificates` orders the certificates.
"""
