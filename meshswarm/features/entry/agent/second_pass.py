"""Make the parts of Traefik's document through which requests wait for a task. Pure.

A request keeps the document with which it began, so it never sees a task that starts later. After
it has waited (see `holds`), Traefik therefore sends it to its own entry point on loopback. There it
meets the newest document. The service's middlewares act on the first pass only.
"""

from collections.abc import Iterable

from meshswarm.entry.labels import Balancer, Tree
from meshswarm.features.entry.decide.traefik import HELD, HELD_PORT
from meshswarm.ids import TaskId
from meshswarm.network.endpoints import Standing, TaskEndpoint

HOLD = "/hold/"

ROUND_S, ROUNDS = 24.0, 5
"""Traefik gives `forwardAuth` 30 s, so a request waits in several of these middlewares in turn."""

HOLD_S = ROUND_S * ROUNDS
"""How long a request waits for a task."""

PATIENT = "patient-retry"
PATIENT_RETRY = {"retry": {"attempts": "60", "initialinterval": "150ms"}}
"""A task without a health check gets requests before it listens. This retries for about 12 s."""

MAX_READ_BYTES = 99_999
"""The largest body that Traefik keeps in memory while its request waits."""

_IS_SMALL = f"HeaderRegexp(`Content-Length`, `^[1-9][0-9]{{0,{len(str(MAX_READ_BYTES)) - 1}}}$`)"

_HEADER = "X-Meshswarm-Held"


def is_ready(tasks: Iterable[TaskEndpoint]) -> bool:
    """Return whether requests go straight to these tasks. They wait for one that still starts, and
    avoid one that leaves."""
    return any(endpoint.standing in (Standing.SERVING, Standing.SILENT) for endpoint in tasks)


def by_size(name: str, router: Tree) -> Tree:
    """Return the two routers that replace this one while the requests of its balancer wait.

    Traefik notices that a client has left only after it has read the body. So it reads small bodies
    before the wait, or it would carry out requests that their senders have given up and repeated.
    """
    held, rule = held_name(router["service"]), router["rule"]
    own = router["middlewares"]
    variants = {name: (f"!{_IS_SMALL}", held), f"small+{name}": (_IS_SMALL, f"{held}+small")}
    return {
        key: router | {"rule": f"({rule}) && {size}", "middlewares": [*own, wait], "service": held}
        for key, (size, wait) in variants.items()
    }


def held_name(balancer: str) -> str:
    """Return the name of the middleware and of the service that replace this balancer while its
    requests wait. No label can have such a name."""
    return f"held+{balancer}"


def second_pass(
    name: str, balancer: Balancer, entry: TaskEndpoint, hold_url: str
) -> dict[str, Tree]:
    """Return the routers, middlewares and services through which requests wait for a balancer.

    Without `hold_url`, return only the way for the requests that have waited.
    """
    held, port = held_name(name), entry.host_ports.get(f"{HELD_PORT}/tcp", HELD_PORT)
    rounds = {
        f"{held}+{number}": {
            "forwardauth": {"address": f"{hold_url}/{number}", "authrequestheaders": [_HEADER]}
        }
        for number in range(1, ROUNDS + 1)
    }
    scheme = "h2c" if balancer.scheme == "h2c" else "http"
    router = {
        "entrypoints": HELD,
        "rule": f"Header(`{_HEADER}`, `{name}`)",
        "middlewares": [f"{held}+unmark", PATIENT],
        "service": name,
    }
    routers = {f"{HELD}-{name}": router}
    unmark = {f"{held}+unmark": {"headers": {"customrequestheaders": {_HEADER: ""}}}}
    if not hold_url:
        return {"routers": routers, "middlewares": unmark, "services": {}}
    first, *later = rounds
    reading = {"forwardbody": "true", "maxbodysize": str(MAX_READ_BYTES)}
    middlewares = {
        held: {"chain": {"middlewares": [*rounds, f"{held}+mark"]}},
        f"{held}+small": {"chain": {"middlewares": [f"{held}+read", *later, f"{held}+mark"]}},
        f"{held}+read": {"forwardauth": rounds[first]["forwardauth"] | reading},
        f"{held}+mark": {"headers": {"customrequestheaders": {_HEADER: name}}},
    }
    servers = [{"url": f"{scheme}://127.0.0.1:{port}"}]
    return {
        "routers": routers,
        "middlewares": rounds | middlewares | unmark,
        "services": {held: {"loadbalancer": {"passhostheader": "true", "servers": servers}}},
    }


def hold_url(agent_url: str, entry: TaskId, balancer: str) -> str:
    """Return the URL at which the entry asks its agent about requests for the balancer."""
    return f"{agent_url}{HOLD}{entry}/{balancer}"
