"""Write the services of one stack, with what they refer to, as a Compose file. Pure."""

import re
from collections.abc import Mapping

from meshswarm.agent.runtimes.docker.swarm_reading import attachments
from meshswarm.api.docker.specs.names import STACK_LABEL
from meshswarm.cli.swarm_import.service import (
    Json,
    compose_mount,
    compose_service,
    filled,
    own_labels,
    renamed,
)
from meshswarm.compose.resolved.canonical import with_doubled_dollars

LOOSE = "swarm"
"""The stack of the services that have none in Swarm."""

_PREDEFINED = ("host", "bridge", "none")


def stack_of(service: Json) -> str:
    """Return the stack to which a service goes."""
    spec = service["Spec"]
    stack = (spec.get("Labels") or {}).get(STACK_LABEL)
    return stack if stack and spec["Name"].startswith(f"{stack}_") else LOOSE


def project_name(stack: str) -> str:
    """Return the stack's name as Compose allows it. It is also the name of its file."""
    return re.sub(r"[^a-z0-9_-]", "-", stack.lower()).lstrip("-_") or LOOSE


class StackFile:
    """Collects one file. Networks, volumes, secrets and configs keep their names."""

    def __init__(self, stack: str, networks: Mapping[str, Json]) -> None:
        self.name = project_name(stack)
        self._stack = stack
        self._networks = networks
        self._parts: dict[str, Json] = {
            part: {} for part in ("services", "networks", "volumes", "secrets", "configs")
        }

    @property
    def document(self) -> Json:
        """The file, in which no `$` begins a variable."""
        escaped: Json = with_doubled_dollars(filled({"name": self.name, **self._parts}))
        return escaped

    def add(self, service: Json) -> str:
        """Add a service, and return its key."""
        name, container = service["Spec"]["Name"], service["Spec"]["TaskTemplate"]["ContainerSpec"]
        key = self._free_key("services", name)
        uses = {
            "volumes": [self._mount(mount) for mount in container.get("Mounts") or ()],
            "secrets": [self._file("Secret", secret) for secret in container.get("Secrets") or ()],
            "configs": [
                self._file("Config", config)
                for config in container.get("Configs") or ()
                if "File" in config
            ],
        }
        whole = compose_service(service) | self._connections(service, key) | filled(uses)
        self._parts["services"][key] = whole
        return key

    def _connections(self, service: Json, key: str) -> Json:
        """Return `networks` or `network_mode`. The service stays reachable by its name in Swarm."""
        name, joined = service["Spec"]["Name"], {}
        for attachment in attachments(service):
            network = self._networks[attachment["Target"]]
            if network["Name"] in _PREDEFINED:
                return {"network_mode": network["Name"]}
            known = (key, f"{self.name}_{key}")
            aliases = dict.fromkeys((*(attachment.get("Aliases") or ()), name))
            own = {"aliases": [alias for alias in aliases if alias not in known]}
            joined[self._network(network)] = filled(
                own | renamed(attachment, DriverOpts="driver_opts")
            )
        return filled({"networks": joined})

    def _network(self, network: Json) -> str:
        options = network.get("Options") or {}
        own = {key: value for key, value in options.items() if not key.endswith("vxlanid_list")}
        fields = renamed(network, Driver="driver", Internal="internal")
        fields |= filled({"driver_opts": own, "labels": own_labels(network.get("Labels"))})
        return self._define("networks", network["Name"], fields)

    def _mount(self, mount: Json) -> Json:
        source = mount.get("Source")
        if mount.get("Type") == "volume" and source:
            options = mount.get("VolumeOptions") or {}
            fields = renamed(options.get("DriverConfig"), Name="driver", Options="driver_opts")
            fields |= filled({"labels": own_labels(options.get("Labels"))})
            source = self._define("volumes", source, fields)
        return compose_mount(mount, source)

    def _file(self, noun: str, use: Json) -> Json:
        key = self._define(f"{noun.lower()}s", use[f"{noun}Name"], {"external": True})
        file = use.get("File") or {}
        owner = {name.lower(): file[name] for name in ("UID", "GID") if file.get(name, "0") != "0"}
        mode = {"mode": f"0{file['Mode']:o}"} if file.get("Mode", 0o444) != 0o444 else {}
        return filled({"source": key, "target": file.get("Name"), **owner, **mode})

    def _define(self, part: str, name: str, fields: Json) -> str:
        """Return the key of the object with this name, which the first use defines."""
        defined = self._parts[part]
        key = next((key for key, definition in defined.items() if definition["name"] == name), None)
        if key is None:
            key = self._free_key(part, name)
            defined[key] = {"name": name, **fields}
        return key

    def _free_key(self, part: str, name: str) -> str:
        key = re.sub(r"[^a-zA-Z0-9._-]+", "-", name.removeprefix(f"{self._stack}_")).strip("-")
        while not key or key in self._parts[part]:
            key += "_"
        return key
