"""List the endpoints of Docker's API. The first one that fits a request answers it."""

from meshswarm.api.docker import (
    distribution,
    events,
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
    *events.ROUTES,
    *distribution.ROUTES,
    *passing_on.ROUTES,
]
