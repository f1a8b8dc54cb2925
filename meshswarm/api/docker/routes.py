"""List the endpoints of Docker's API. The first one that fits a request answers it."""

from meshswarm.api.docker import system

ROUTES = [
    *system.ROUTES,
]
