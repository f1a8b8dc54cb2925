"""Derive the HTTP routes of the cluster from the labels of its services. Pure.

`labels` reads one service, and `routing` joins all services. `traffic` adds up what the entries
have counted. These modules are in the core, because the store, the network and Compose files must
know the routes. `features.entry` runs Traefik with them, and orders the certificates.
"""
