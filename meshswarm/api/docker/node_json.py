"""Describe a node as Docker does."""

import ipaddress
from contextlib import suppress

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.replies import head
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.resources import DeviceOffer
from meshswarm.store.lookups.docker_swarm import swarm_of, wanted_role
from meshswarm.store.view import View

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
