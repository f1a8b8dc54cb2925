"""List the endpoints of Docker's API. The first one that fits a request answers it."""

from meshswarm.api.docker import (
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
    *system.DISTRIBUTION_ROUTES,
    *passing_on.ROUTES,
]
