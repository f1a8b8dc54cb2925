"""Read what a Docker swarm runs, for `meshswarm import swarm`. Nothing is changed."""

from typing import Any

from attrs import frozen
from docker import errors

from meshswarm.agent.runtimes.docker.engine.cli_settings import default_address
from meshswarm.agent.runtimes.docker.engine.connection import cause_of, clients_of
from meshswarm.errors import Unavailable

ANSWER_S = 60.0
"""How long a manager of Swarm may take for one list."""

Rows = list[dict[str, Any]]


@frozen(kw_only=True)
class SwarmObjects:
    """The lists of Docker's API. `tasks` are those that are meant to run."""

    services: Rows
    tasks: Rows
    nodes: Rows
    networks: Rows
    secrets: Rows
    configs: Rows


def read_swarm(host: str) -> SwarmObjects:
    """Return the swarm of the manager at `host`; if empty, at DOCKER_HOST or the usual socket."""
    try:
        clients = clients_of(host, 1, ANSWER_S, ANSWER_S)
        try:
            api: Any = clients.questions
            services = api.services()
            return SwarmObjects(
                services=services,
                tasks=api.tasks(filters={"desired-state": "running"}),
                nodes=api.nodes(),
                networks=_networks(api, services),
                secrets=api.secrets(),
                configs=api.configs(),
            )
        finally:
            clients.close()
    except (errors.DockerException, OSError) as error:
        cause = error.explanation if isinstance(error, errors.APIError) else cause_of(error)
        where = host or default_address()
        raise Unavailable(
            f"cannot read a swarm at {where}: {cause}",
            hint="run this on a manager of the swarm, or name one with --host",
        ) from error


def attachments(service: dict[str, Any]) -> Rows:
    """Return the service's networks, which older clients wrote outside the task's template."""
    spec = service["Spec"]
    return list(spec["TaskTemplate"].get("Networks") or spec.get("Networks") or ())


def _networks(api: Any, services: Rows) -> Rows:
    """Return the swarm's networks. Its list lacks `host` and `bridge`, which have ids there too."""
    listed: Rows = api.networks(filters={"scope": "swarm"})
    used = {attachment["Target"] for service in services for attachment in attachments(service)}
    missing = sorted(used - {container["Id"] for container in listed})
    return listed + [api.inspect_network(key) | {"Id": key} for key in missing]
