"""Serve HTTP and HTTPS on every node, with Traefik and certificates."""
