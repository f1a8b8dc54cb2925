"""Answer `docker node`: list, inspect, update and remove nodes."""

import ipaddress
from contextlib import suppress

from starlette.requests import Request
from starlette.responses import Response

from meshswarm.actions.nodes.members import refuse_unreached, removal_of
from meshswarm.api.docker.bodies import LABELS, Json, head, json_of, list_reply, reply
from meshswarm.api.docker.endpoint import (
    Filters,
    client_for,
    endpoint,
    filters_of,
    find,
    flag,
    object_version,
    out_of_sequence,
    state_for,
)
from meshswarm.api.exchange import backend_of
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.node import Availability, Node, NodeRole, NodeState
from meshswarm.model.resources import DeviceOffer
from meshswarm.store.lookups.docker_swarm import swarm_of, wanted_role
from meshswarm.store.topics.docker_objects import PostNode
from meshswarm.store.view import View

CHANGING_NODES = Need(AccessRole.ADMIN, "changing nodes")

ROLES = tuple(role.value for role in NodeRole)

SPEC = {
    "Name": str,
    "Labels": LABELS,
    "Role": ROLES,
    "Availability": tuple(availability.value for availability in Availability),
}


async def list_nodes(request: Request) -> Response:
    """Answer with the nodes that pass the filters."""
    view = await state_for(request)
    filters = filters_of(request, ("id", "name", "label", "node.label", "role", "membership"))
    filters = filters.with_words("role", ROLES)
    filters = filters.with_words("membership", ("accepted", "pending"))
    leader = backend_of(request).manager.driver.core.leader
    nodes = view.sorted_nodes()
    rows = (
        node_json(view, node, leader) if _passes(view, node, filters) else None for node in nodes
    )
    return list_reply(request, rows)


def _passes(view: View, node: Node, filters: Filters) -> bool:
    return (
        filters.begins("id", node.id)
        and filters.begins("name", node.name)
        and filters.labelled(node.description.engine_labels)
        and filters.labelled(node.labels, "node.label")
        and filters.equals("role", wanted_role(view, node).value)
        and filters.equals("membership", "accepted")
    )


async def inspect_node(request: Request) -> Response:
    """Answer with one node."""
    view = await state_for(request)
    leader = backend_of(request).manager.driver.core.leader
    return reply(node_json(view, _named(request, view), leader))


async def update_node(request: Request) -> Response:
    """Replace a node's spec. A new role takes effect when the node has restarted itself."""
    client = client_for(request, CHANGING_NODES)
    spec, _ = await json_of(request, SPEC)
    version, view = object_version(request, "node"), await state_for(request)
    for key in ("Role", "Availability"):
        if key not in spec:
            raise Invalid(f'invalid {key}: ""', hint="post the node's whole spec")
    node = _named(request, view)
    if version != node.version:
        raise out_of_sequence()
    role = NodeRole(spec["Role"])
    if role is NodeRole.MANAGER and wanted_role(view, node) is not role:
        await _check_reach(client, view, node)
    posted = PostNode(
        node_id=node.id,
        version=version,
        name=spec.get("Name", ""),
        labels=spec.get("Labels", {}),
        role=role,
        availability=Availability(spec["Availability"]),
    )
    try:
        await client.propose(posted)
    except Conflict as error:
        if _named(request, await backend_of(request).newest()).version != version:
            raise out_of_sequence() from error
        raise _failed_precondition(error) from error
    return Response()


async def _check_reach(client: Client, view: View, node: Node) -> None:
    try:
        await refuse_unreached(client, view, {node.name: node.id})
    except (Conflict, Unavailable) as error:
        raise Invalid(error.message, details=error.details, hint=error.hint) from error


async def remove_node(request: Request) -> Response:
    """Remove a worker that is down, or any worker with `force`. Its key can never return."""
    client = client_for(request, CHANGING_NODES)
    view = await state_for(request)
    node = _named(request, view)
    if wanted_role(view, node) is NodeRole.MANAGER:
        raise Invalid(
            f"node {node.name} is a cluster manager and is a member of the raft cluster. It must "
            "be demoted to worker before removal",
            hint=f"meshswarm node rm {node.name}, for a manager that is lost",
        )
    try:
        await client.propose(removal_of(view, node.id, force=flag(request, "force")))
    except Conflict as error:
        raise _failed_precondition(error) from error
    return Response()


def _failed_precondition(error: Conflict) -> Invalid:
    """Return the refusal with the status that Docker has for it."""
    return Invalid(error.message, hint=error.hint)


def _named(request: Request, view: View) -> Node:
    given = {name: key for key, name in swarm_of(view).node_names.items() if key in view.nodes}
    ids = {**given, **view.node_ids}
    return find("node", request.path_params["node"], view.nodes, ids, to_act=True)


ROUTES = (
    endpoint("GET", "/nodes", list_nodes),
    endpoint("GET", "/nodes/{node}", inspect_node),
    endpoint("POST", "/nodes/{node}/update", update_node),
    endpoint("DELETE", "/nodes/{node}", remove_node),
)


# --- a node as Docker describes it ----------------------------------------------------------------

STATES = {
    NodeState.UNKNOWN: "unknown",
    NodeState.READY: "ready",
    NodeState.SUSPECT: "ready",
    NodeState.UNSTABLE: "ready",
    NodeState.DOWN: "down",
}
"""As in Swarm, a node is ready as long as it keeps its tasks."""

_KERNEL_NAMES = {"amd64": "x86_64", "arm64": "aarch64", "arm": "armv7l", "386": "i686"}


def node_json(view: View, node: Node, leader: NodeId | None) -> Json:
    """Return the answer to `GET /nodes/ID`. Its `Hostname` is the node's name in meshswarm."""
    facts, member = node.description, view.members.get(node.id)
    born_ms = member.since_ms if member else node.since_ms
    resources: Json = {
        "NanoCPUs": facts.resources.nano_cpus,
        "MemoryBytes": facts.resources.memory_bytes,
    }
    if facts.devices:
        resources["GenericResources"] = [
            resource for offer in facts.devices for resource in _generic(offer)
        ]
    engine: Json = {"EngineVersion": facts.engine_version}
    if facts.engine_labels:
        engine["Labels"] = dict(facts.engine_labels)
    status = {"State": STATES[node.state], "Addr": address_of(node)}
    described = {
        **head(node.id, node.version, born_ms, max(born_ms, node.since_ms)),
        "Spec": node_spec(view, node),
        "Description": {
            "Hostname": node.name,
            "Platform": {"Architecture": _KERNEL_NAMES.get(facts.arch, facts.arch), "OS": facts.os},
            "Resources": resources,
            "Engine": engine,
            "TLSInfo": {},
        },
        "Status": status | ({"Message": node.message} if node.message else {}),
    }
    if node.role is NodeRole.MANAGER:
        is_silent = node.state in (NodeState.SUSPECT, NodeState.DOWN)
        described["ManagerStatus"] = {
            **({"Leader": True} if node.id == leader else {}),
            "Reachability": "unreachable" if is_silent else "reachable",
            "Addr": node.address,
        }
    return described


def node_spec(view: View, node: Node) -> Json:
    """Return the part of a node that clients may change."""
    name = swarm_of(view).node_names.get(node.id)
    return {
        **({"Name": name} if name else {}),
        "Labels": dict(node.labels),
        "Role": wanted_role(view, node).value,
        "Availability": node.availability.value,
    }


def address_of(node: Node) -> str:
    """Return the IP address at which others reach the node's host; 0.0.0.0 if it is unknown."""
    for text in (node.address.rpartition(":")[0].strip("[]"), *node.description.addresses):
        with suppress(ValueError):  # a name
            return str(ipaddress.ip_address(text))
    return "0.0.0.0"


def _generic(offer: DeviceOffer) -> list[Json]:
    if offer.ids:
        return [
            {"NamedResourceSpec": {"Kind": offer.kind, "Value": device_id}}
            for device_id in offer.ids
        ]
    return [{"DiscreteResourceSpec": {"Kind": offer.kind, "Value": offer.count}}]
