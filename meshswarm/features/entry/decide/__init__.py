"""Describe Traefik's service, and plan the orders of certificates. Pure."""
