"""Describe Traefik's service, plan the orders of certificates, and add up traffic. Pure."""
