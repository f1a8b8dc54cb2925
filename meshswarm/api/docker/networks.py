"""Answer for the networks of services, and pass calls about the host's own on to its engine.

Without a quorum, these calls read the manager's own state, so that the engine's networks work.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from starlette.requests import Request
from starlette.responses import Response

from meshswarm.api.access import caller_of
from meshswarm.api.docker import swarm_networks
from meshswarm.api.docker import swarm_networks as ours
from meshswarm.api.docker.bodies import Json, conformed, decoded, list_reply, reply, unknown_fields
from meshswarm.api.docker.endpoint import (
    Filters,
    check_active,
    client_for,
    endpoint,
    filters_of,
    state_for,
    strict_flag,
)
from meshswarm.api.docker.engine import USING_THE_ENGINE, NoEngine, engine_of
from meshswarm.api.docker.passing_on import passed_on, target_of
from meshswarm.api.docker.specs.shape import STACK_LABEL, network_id
from meshswarm.api.docker.swarm_networks import SwarmNetwork
from meshswarm.api.exchange import Unclassified, backend_of, body_of
from meshswarm.errors import Conflict, Denied, NotFound
from meshswarm.store.lookups.docker_swarm import is_swarm_active
from meshswarm.store.topics.docker_objects import DeclareNetwork, RemoveNetwork

FILTERS = ("id", "name", "label", "driver", "scope", "type", "dangling")

LEAST_PREFIX = 6
"""A shorter beginning of an id may as well be the name of one of the engine's networks."""

MADE_FOR = "io.meshswarm.network"
"""The label of an engine's network that stands for one of the cluster."""

_BOOLEANS = {"true": True, "1": True, "false": False, "0": False}


async def list_networks(request: Request) -> Response:
    """Answer with the cluster's networks; for admins, also with the engine's."""
    networks, filters = await _networks(request), filters_of(request, FILTERS)
    filters.check_values("type", ("custom", "builtin"), Unclassified)
    filters.check_values("dangling", _BOOLEANS)
    view = backend_of(request).view
    used = {use.name for service in view.services.values() for use in service.spec.task.networks}
    of_engine = [] if filters["scope"] == ("swarm",) else await _of_engine(request)

    def rows() -> Iterator[Json | None]:
        for network in networks.values():
            passes = _passes(network, filters, is_used=network.name in used or network.is_ingress)
            yield ours.network_row(view, network) if passes else None
        for row in of_engine:
            # Also after its removal from the cluster, while its last containers stop. Otherwise
            # `docker stack deploy` would not create it again, and `docker stack rm` would fail.
            is_ours = MADE_FOR in (row.get("Labels") or {})
            yield None if is_ours or row.get("Scope") == "swarm" else row

    return list_reply(request, rows())


def _passes(network: SwarmNetwork, filters: Filters, *, is_used: bool) -> bool:
    return (
        filters.begins("id", network_id(network.name))
        and ("name" not in filters or any(_is_in(part, network.name) for part in filters["name"]))
        and filters.labelled(network.use.labels)
        and filters.equals("driver", network.driver)
        and filters.equals("scope", "swarm")
        and filters.equals("type", "custom")
        and all(_BOOLEANS[word] is not is_used for word in filters["dangling"])
    )


def _is_in(part: str, name: str) -> bool:
    """Match a part of a name, with the anchors `^` and `$` of Docker's regular expressions."""
    return part in f"^{name}$"


async def refuse_local(request: Request, target: str) -> None:
    """Raise `Denied` if a service's network is one of the manager's engine."""
    for row in await _of_engine(request, "/networks"):
        if target in (row["Name"], row["Id"]) and MADE_FOR not in (row.get("Labels") or {}):
            raise Denied(
                f"The network {row['Name']} cannot be used with services. Only networks scoped to "
                "the swarm can be used, such as those created with the overlay driver."
            )


async def _of_engine(request: Request, path: str = "") -> list[Json]:
    """Return the engine's list at this path, or at that of the request. Only admins get one."""
    if not caller_of(request).access.role.includes(USING_THE_ENGINE.role):
        return []
    engine = engine_of(request)
    if not await engine.version():  # a manager need not have an engine
        return []
    rows: list[Json] = await engine.ask(path or (await target_of(request, engine)).decode())
    return rows or []


async def inspect_network(request: Request) -> Response:
    """Answer with one network. With `scope=swarm`, Docker's predefined ones count too."""
    network, text = await _named(request), request.path_params["id"]
    strict_flag(request, "verbose")
    scope = request.query_params.get("scope", "")
    mode = ours.MODES.get(text) or (ours.MODES.get(network_id(text)) if scope == "swarm" else None)
    if mode is not None:
        network = ours.predefined(mode)
    if network is not None and scope in ("", "swarm"):
        row = ours.network_row(backend_of(request).view, network)
        return reply(row | {"Containers": await _endpoints(request, network)})
    return await _to_engine(request, is_possible=scope != "swarm")


async def _endpoints(request: Request, network: SwarmNetwork) -> Json:
    """Return what is in the network on the manager's host: its containers, and the node itself."""
    if network.is_ingress or network_id(network.name) in ours.MODES:
        return {}
    local: Json = {}
    with suppress(NoEngine):  # the swarm's network exists without it
        for row in await _of_engine(request, "/networks"):
            if (row.get("Labels") or {}).get(MADE_FOR) == network.name:
                local = await engine_of(request).ask(f"/networks/{row['Id']}")
    return ours.endpoints(network, local)


async def create_network(request: Request) -> Response:
    """Create a network with the driver `overlay` or the scope `swarm`."""
    taken = {network.name: network for network in (await _networks(request)).values()}
    body = await body_of(request)
    posted, unknown = conformed(decoded(request, body), ours.CREATE)
    name = posted.get("Name", "")
    is_ours = posted.get("Driver") == "overlay" or posted.get("Scope") == "swarm"
    # `docker stack deploy` may take over a stack, with the networks that its services have.
    takes_over = is_ours and STACK_LABEL in posted.get("Labels", {})
    if name in taken and (taken[name].is_ingress or posted.get("Ingress") or not takes_over):
        raise Conflict(f"network with name {name} already exists")
    if not is_ours:
        return await passed_on(request, body)
    client, declared = client_for(request), ours.declaration(posted)
    view = await state_for(request)
    check_active(view)
    if not posted.get("Ingress"):
        await client.propose(DeclareNetwork(network=declared))
    elif present := ours.ingress_network(view):
        raise Conflict(f"ingress network ({network_id(present.name)}) is already present")
    else:
        await client.propose(swarm_networks.replacement(view, posted))
    warnings = [*unknown_fields(unknown), *SwarmNetwork(declared.use, 0, declared).warnings]
    if posted.get("Attachable"):
        warnings.append("containers can join this network only on nodes that run a task in it")
    return reply({"Id": network_id(name), "Warning": "; ".join(warnings)}, 201)


async def remove_network(request: Request) -> Response:
    """Remove a network that no service is in."""
    network = await _named(request)
    if network is None:
        return await _to_engine(request)
    client = client_for(request)
    if network.is_ingress:
        await client.propose(swarm_networks.replacement(await state_for(request), None))
    else:
        await client.propose(RemoveNetwork(name=network.name))
    return Response(status_code=204)


async def _to_engine(request: Request, *, is_possible: bool = True) -> Response:
    is_admin = caller_of(request).access.role.includes(USING_THE_ENGINE.role)
    if is_possible and is_admin and await engine_of(request).version():
        return await passed_on(request)
    raise NotFound(f"network {request.path_params['id'][:200]} not found")


async def _networks(request: Request) -> Mapping[str, SwarmNetwork]:
    caller_of(request)
    view = await backend_of(request).newest()
    return ours.swarm_networks(view) if is_swarm_active(view) else {}


async def _named(request: Request) -> SwarmNetwork | None:
    text, networks = request.path_params["id"], await _networks(request)
    begun = [network for key, network in networks.items() if key.startswith(text)]
    by_prefix = begun[0] if len(begun) == 1 and len(text) >= LEAST_PREFIX else None
    return networks.get(network_id(text), by_prefix)


ROUTES = (
    endpoint("GET", "/networks", list_networks),
    endpoint("POST", "/networks/create", create_network),
    endpoint("GET", "/networks/{id}", inspect_network),
    endpoint("DELETE", "/networks/{id}", remove_network),
)
