"""List the endpoints of Docker's API. The first one that fits a request answers it."""

from meshswarm.api.docker import (
    files,
    logs,
    networks,
    nodes,
    passing_on,
    services,
    swarm,
    system,
    tasks,
)

ROUTES = [
    *system.ROUTES,
    *services.ROUTES,
    *tasks.ROUTES,
    *logs.ROUTES,
    *files.ROUTES,
    *networks.ROUTES,
    *swarm.ROUTES,
    *nodes.ROUTES,
    *passing_on.ROUTES,
]
