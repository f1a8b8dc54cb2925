"""Decide which of an engine's networks fits a task, and which networks are still needed. Pure
functions.

Descriptions of networks and containers are those of the engine's lists.
"""

import hashlib
import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from meshswarm.agent.runtimes.docker.containers.spec import NETWORK_LABEL, PREFIX
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.engine.descriptions import slot_of
from meshswarm.agent.runtimes.docker.labels import differences_of as label_differences_of
from meshswarm.agent.runtimes.interface import Place
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.network import NetworkUse
from meshswarm.model.task import Task
from meshswarm.network.attachment import SPANS

ENGINES_OWN = "com.docker.network.enable_ip"
"""The prefix of options that newer engines set by themselves."""

SETTINGS_LABEL = f"{PREFIX}network_settings"
"""The label of a network with a digest of the settings that it was made for."""

PREDEFINED = frozenset({"bridge", "default", "host", "none"})
"""Names with a meaning of their own as a container's network."""

MOST_NAMES = 9
"""The number of names that are tried for a new network."""

_PLAIN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")

_ENDED = ("exited", "dead")


def names_for(use: NetworkUse, node_id: NodeId) -> Iterator[str]:
    """Yield the names to try for a new network: the plain one, then names of this node only.

    The plain name may belong to another cluster, or to a network with older settings.
    """
    if _PLAIN.fullmatch(use.name) and use.name not in PREDEFINED:
        yield use.name
    yield f"{use.name}.{node_id}"
    for number in range(2, MOST_NAMES):
        yield f"{use.name}.{node_id}.{number}"


def cluster_names(task: Task) -> tuple[str, ...]:
    """Return the names like `web.shop`, `tasks.web` and `web.1` that a task has across hosts.

    As aliases, they let the same file work where a network stays within one engine.
    """
    if task.stack is None:
        short, endings = task.service_name, [""]
    else:
        short, endings = task.service_name.removeprefix(f"{task.stack}_"), ["", f".{task.stack}"]
    forms = ["{}", "tasks.{}", *([f"{{}}.{task.slot}"] if task.slot else [])]
    names = [form.format(short) + ending for form in forms for ending in endings]
    return tuple(dict.fromkeys([*names, *(form.format(task.service_name) for form in forms)]))


def is_adoptable(use: NetworkUse, network: Json | None, stack: str | None) -> bool:
    """Return whether the user means this network of the same name, which no node made.

    The default names of a stack's networks are not meant: after `docker compose up` such a network
    has containers with the same names as ours.
    """
    if (
        network is None
        or is_made_by_node(network)
        or use.name in PREDEFINED
        or SPANS in use.endpoint
    ):
        return False
    return stack is None or not use.name.startswith(f"{stack}_")


def is_made_by_node(network: Json) -> bool:
    """Return whether a node made the network, of this cluster or another one."""
    return NETWORK_LABEL in labels_of(network)


def is_of_other_node(described: Json, node_id: NodeId) -> bool:
    """Return whether another node that shares the engine made this network or container."""
    return labels_of(described).get(f"{PREFIX}node", node_id) != node_id


def is_current(use: NetworkUse, network: Json, plain: Json | None, *, is_adoptable: bool) -> bool:
    """Return whether an unused network has the name and the settings that a new one would get.

    `plain` is the network with the name that the user wrote. If it belongs to someone else, a new
    network gets another name.
    """
    has_best_name = network["Name"] == use.name or (plain is not None and not is_adoptable)
    is_alike = labels_of(network).get(SETTINGS_LABEL) == digest_of(use)
    others = label_differences_of(use.labels, network.get("Labels"))
    return has_best_name and is_alike and not others


def best_of(use: NetworkUse, networks: Iterable[Json]) -> Json | None:
    """Return the network that was made for these settings, or else the newest that fits them."""
    fitting = [network for network in networks if use.external or not differences_of(use, network)]
    digest = digest_of(use)

    def rank(network: Json) -> tuple[bool, str]:
        is_made_for_it = labels_of(network).get(SETTINGS_LABEL) == digest
        return is_made_for_it and not use.external, network["Created"]

    return max(fitting, key=rank, default=None)


def is_used(containers: Iterable[Json]) -> bool:
    """Return whether one of the containers of a network has not ended."""
    return any(container["State"] not in _ENDED for container in containers)


def will_return(
    containers: Iterable[Json], places: Mapping[Place, Collection[TaskId]] | None
) -> bool:
    """Return whether an ended container belongs to a slot that will run again on this node.

    `places` are the node's slots with the tasks that should run; None while they are not known.
    """
    slots = (
        _place_of(container) for container in containers if f"{PREFIX}task" in labels_of(container)
    )
    return any(places is None or places.get(slot) for slot in slots)


def all_leave(
    containers: Iterable[Json], places: Mapping[Place, Collection[TaskId]] | None
) -> bool:
    """Return whether all containers of a network belong to tasks that are about to stop."""
    wanted = None if places is None else {task for tasks in places.values() for task in tasks}
    tasks = (
        labels_of(container).get(f"{PREFIX}task")
        for container in containers
        if is_used([container])
    )
    return all(task is not None and (wanted is None or task not in wanted) for task in tasks)


def staying(containers: Iterable[Json], stack: str | None) -> list[str]:
    """Return the services in a network that do not belong to the stack."""
    services = {
        labels_of(container).get(f"{PREFIX}service", "")
        for container in containers
        if is_used([container])
    }
    return sorted(name for name in services if name and not name.startswith(f"{stack}_"))


def labels_of(described: Json) -> Mapping[str, str]:
    """Return the labels of a network or container."""
    return described.get("Labels") or {}


def _place_of(container: Json) -> Place:
    labels = labels_of(container)
    return ServiceId(labels.get(f"{PREFIX}service_id", "")), slot_of(labels)


def fields_of(use: NetworkUse, labels: Mapping[str, str]) -> Json:
    """Return the fields of a new network, with these labels of ours."""
    own = {**labels, SETTINGS_LABEL: digest_of(use)}
    return {**_settings_of(use), "labels": dict(use.labels) | own}


def digest_of(use: NetworkUse) -> str:
    """Return a digest of the settings with which the network is made, except for its labels."""
    text = json.dumps(_settings_of(use), sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _settings_of(use: NetworkUse) -> Json:
    return {
        "driver": use.driver,
        "internal": use.internal,
        "options": dict(use.driver_options),
        **ranges_of(use),
    }


def ranges_of(use: NetworkUse) -> Json:
    """Return the address ranges of a network, if its user chose them."""
    found: Json = {} if use.ipv6 is None else {"enable_ipv6": use.ipv6}
    if use.ipam:
        pools = [
            {
                "Subnet": given.get("subnet"),
                "IPRange": given.get("ip_range"),
                "Gateway": given.get("gateway"),
                "AuxiliaryAddresses": given.get("aux_addresses"),
            }
            for given in use.ipam.get("config", ())
        ]
        driver = use.ipam.get("driver", "default")
        found["ipam"] = {"Driver": driver, "Config": pools, "Options": use.ipam.get("options", {})}
    return found


def differences_of(use: NetworkUse, found: Json) -> list[str]:
    """Describe how an existing network differs from the requested one.

    A network that was made for these settings does not differ, whatever options the engine has
    added from its `default-network-opts`.
    """
    if labels_of(found).get(SETTINGS_LABEL) == digest_of(use):
        return []
    options: dict[str, str] = found.get("Options") or {}
    pairs: list[tuple[str, object, object]] = [
        (key, options.get(key), use.driver_options.get(key))
        for key in sorted({*options, *use.driver_options})
        if key in use.driver_options or not key.startswith(ENGINES_OWN)
    ]
    pairs += [
        ("driver", found["Driver"], use.driver),
        ("internal", found["Internal"], use.internal),
    ]
    if use.ipv6 is not None:
        pairs.append(("enable_ipv6", found.get("EnableIPv6", False), use.ipv6))
    ranges = sorted(given["subnet"] for given in use.ipam.get("config", ()) if given.get("subnet"))
    if ranges:
        present = (found.get("IPAM") or {}).get("Config") or ()
        pairs.append(("subnet", sorted(config.get("Subnet", "") for config in present), ranges))
    return [
        f"{key} is {_said(is_)}, not {_said(ought)}" for key, is_, ought in pairs if is_ != ought
    ]


def _said(value: object) -> str:
    """Return a value as the Compose file writes it."""
    if isinstance(value, list):
        return ", ".join(value) or "unset"
    return (
        "unset" if value is None else str(value).lower() if isinstance(value, bool) else f"{value}"
    )
