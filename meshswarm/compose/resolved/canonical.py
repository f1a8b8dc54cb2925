"""Resolve a project into one form, as `docker compose config` prints it.

Short forms are written out, paths are absolute, and defaults and names are filled in. Every value
is plain: a dictionary, list, string, number or boolean.
"""

from collections.abc import Mapping
from typing import Any

from attrs import evolve

from meshswarm.compose.attributes.located_value import Session
from meshswarm.compose.attributes.table import TABLE
from meshswarm.compose.convert.mounts import is_bound_path
from meshswarm.compose.diagnostics import NotRunnable
from meshswarm.compose.resolved import values
from meshswarm.compose.resolved.attributes import BUILD, HOOK, OBJECT, SERVICE, context, volume
from meshswarm.compose.source import dotenv, merging, yaml_source
from meshswarm.compose.source.assembly import Read

Plain = Any

_STARTED = "service_started"
_KEPT_EMPTY = (
    "attach", "blkio_config", "command", "credential_spec", "develop", "entrypoint", "healthcheck",
    "init", "logging", "networks", "scale",
)  # fmt: skip
"""The attributes of a service that Compose prints even if they are empty."""

_TAKEN_OVER = frozenset(
    path.rpartition(".")[2] for path in TABLE if path.startswith("services.*.pre_start.*.")
) - {"environment", "per_replica", "volumes"}
"""The attributes that a `pre_start` container takes over from its service, beside `environment`."""

_KEPT = ("networks", "volumes", "configs", "secrets")


def config_of(root: yaml_source.Mapping, session: Session, read: Read) -> dict[str, Plain]:
    """Return the resolved project; `root` is the tree from `load.resolved`.

    A dollar sign in a value is doubled, so that the result can be read as a Compose file again.
    """
    found = _Resolver(session, read).project(root)
    return {"name": session.name, **with_doubled_dollars(found)}


def for_json(config: dict[str, Plain]) -> dict[str, Plain]:
    """Return the resolved project as `docker compose config --format json` prints it.

    In JSON, the devices in `blkio_config` have `Path`, `Rate` and `Weight`, and in YAML `path`.
    """
    services = {key: _with_capitals(service) for key, service in config["services"].items()}
    return {**config, "services": services}


def _with_capitals(service: dict[str, Plain]) -> dict[str, Plain]:
    found = dict(service)
    if "blkio_config" in service:
        found["blkio_config"] = {
            key: [{name.capitalize(): inner for name, inner in item.items()} for item in value]
            if isinstance(value, list)
            else value
            for key, value in service["blkio_config"].items()
        }
    if "pre_start" in service:
        found["pre_start"] = [_with_capitals(step) for step in service["pre_start"]]
    return found


def with_doubled_dollars(value: object) -> Any:
    """Return the value with its dollar signs doubled. Keys stay: Compose does not expand them."""
    match value:
        case str():
            return value.replace("$", "$$")
        case list():
            return [with_doubled_dollars(item) for item in value]
        case dict():
            return {key: with_doubled_dollars(item) for key, item in value.items()}
        case _:
            return value


class _Resolver:
    def __init__(self, session: Session, read: Read) -> None:
        self._session = session
        self._read = read

    def project(self, root: yaml_source.Mapping) -> dict[str, Plain]:
        top = {entry.key: entry.value for entry in root.entries}
        services = {
            entry.key: self._service(entry.value)
            for entry in getattr(top.get("services"), "entries", ())
        }
        if not any(service.get("models") for service in services.values()):
            top.pop("models", None)
        found: dict[str, Plain] = {
            key: values.unchanged(_plain(node))
            for key, node in top.items()
            if key not in ("services", "jobs", "name", "version", *_KEPT)
        }
        found["services"] = services
        if "jobs" in top:
            entries = getattr(top["jobs"], "entries", ())
            found["jobs"] = {entry.key: self._service(entry.value) for entry in entries}
        for key in _KEPT:
            used = _used(key, {**services, **found.get("jobs", {})})
            defined = {
                entry.key: self._kept(key, entry)
                for entry in getattr(top.get(key), "entries", ())
                if entry.key in used
            }
            if key == "networks" and "default" in used and "default" not in defined:
                defined["default"] = {"name": f"{self._session.name}_default", "ipam": {}}
            if defined:
                found[key] = defined
        return found

    def _kept(self, kind: str, entry: yaml_source.Entry) -> dict[str, Plain]:
        """Return a network, volume, config or secret with its name."""
        body = _plain(entry.value) or {}
        place = self._start(entry.value)
        found: dict[str, Plain] = values.fields(OBJECT, kept=("enable_ipv4", "enable_ipv6"))(body)
        name = entry.key if "external" in found else f"{self._session.name}_{entry.key}"
        found = {"name": name, **found}
        if kind == "networks":
            found.setdefault("ipam", {})
        options = found.get("driver_opts", {})
        if kind == "volumes" and is_bound_path(found.get("driver"), options):
            options["device"] = values.absolute(place, options["device"], self._home)
        if "file" in found:
            found["file"] = values.absolute(place, found["file"], self._home)
        return {k: v for k, v in found.items() if k == "x-meshswarm" or not k.startswith("x-")}

    @property
    def _home(self) -> str:
        return self._session.variables.values.get("HOME", "")

    def _start(self, node: yaml_source.Node) -> str:
        """Return the folder where the relative paths of a value start."""
        return node.origin.directory or self._session.directory

    def _service(self, node: yaml_source.Node) -> dict[str, Plain]:
        found: dict[str, Plain] = {"command": None, "entrypoint": None}
        variables = self._from_files(node, "env_file")
        labels = self._from_files(node, "label_file")
        for entry in getattr(node, "entries", ()):
            value = self._attribute(entry)
            if entry.key == "pre_start" and value:
                value = self._init_steps(node, entry.value)
            if value is not None or entry.key in found:
                found[entry.key] = value
        if variables:
            found["environment"] = variables | found.get("environment", {})
        if labels:
            found["labels"] = labels | found.get("labels", {})
        if not found.keys() & {"network_mode", "provider"}:
            found["networks"] = found.get("networks") or {"default": None}
        if waits := _waits(found):
            found["depends_on"] = waits
        return _without_empty(found)

    def _init_steps(self, service: yaml_source.Node, steps: yaml_source.Node) -> list[Plain]:
        """Return the `pre_start` containers, each with what it takes over from its service."""
        assert isinstance(service, yaml_source.Mapping), "it has this attribute"
        taken = tuple(entry for entry in service.entries if entry.key in _TAKEN_OVER)
        start = evolve(service, entries=taken)
        outer: dict[str, str | None] = {}
        for entry in service.entries:
            if entry.key == "environment":
                outer = self._attribute(entry) or {}
        given = getattr(steps, "items", ())
        return [self._init_step(merging.merged(start, name, "services.*"), outer) for name in given]

    def _init_step(
        self, node: yaml_source.Node, environment: dict[str, str | None]
    ) -> dict[str, Plain]:
        found: dict[str, Plain] = {"command": None, "entrypoint": None, "environment": environment}
        for entry in getattr(node, "entries", ()):
            if entry.key == "environment":
                own = values.optional_pairs(_plain(entry.value) or {})
                found["environment"] = environment | own
            elif entry.key == "env_file":
                found["env_file"] = self._with_paths("env_file", entry.value)
            else:
                found[entry.key] = self._attribute(entry)
        if "network_mode" not in found:
            found["networks"] = found.get("networks") or {"default": None}
        return _without_empty(found)

    def _from_files(self, service: yaml_source.Node, key: str) -> dict[str, str | None]:
        """Read the values of the service's `env_file` or `label_file`."""
        found: dict[str, str] = {}
        for entry in getattr(service, "entries", ()):
            if entry.key != key:
                continue
            for file in self._with_paths("env_file", entry.value):
                path = file["path"]
                data, outer = self._read(path) or b"", self._session.variables
                report = self._session.report
                if file.get("format") == "raw":
                    found |= dotenv.parse_raw(data, report, file=path, outer=outer)
                else:
                    found |= dotenv.parse(data, report, file=path, outer=outer, before=found)
        return dict(found)

    def _attribute(self, entry: yaml_source.Entry) -> Plain:
        key, node = entry.key, merging.once(entry.value, f"services.*.{entry.key}")
        value = _plain(node)
        if value is None or key == "env_file":
            return None
        if key in ("build", "develop", "label_file", "volumes"):
            return self._with_paths(key, node)
        if key == "environment":
            return self._environment(value)
        if key == "models" and isinstance(value, list):
            return dict.fromkeys(value)
        if key.startswith("x-"):
            return values.unchanged(value)
        shape = SERVICE.get(key)
        try:
            return value if shape is None else shape(value)
        except NotRunnable:
            return value  # Compose reads it, so it is printed as it is written

    def _environment(self, value: Plain) -> dict[str, str | None]:
        found: dict[str, str | None] = {}
        for name, given in values.optional_pairs(value).items():
            outside = self._session.variables.values.get(name)
            found[name] = outside if given is None else given
        return found

    def _with_paths(self, key: str, node: yaml_source.Node) -> Plain:
        """Resolve an attribute whose parts may come from files in different folders."""
        if key == "build":
            return self._build(node)
        if key == "develop":
            return self._develop(node)
        items = node.items if isinstance(node, yaml_source.Sequence) else (node,)
        if key == "volumes":
            return [volume(_plain(item), self._start(item), self._home) for item in items]
        if key == "label_file":
            return [values.absolute(self._start(item), _plain(item), self._home) for item in items]
        found = []
        for item in items:
            file = _plain(item)
            file = {"path": file} if isinstance(file, str) else dict(file)
            file["path"] = values.absolute(self._start(item), file["path"], self._home)
            found.append(file)
        return found

    def _build(self, node: yaml_source.Node) -> dict[str, Plain]:
        body = _plain(node)
        found = {"context": body} if isinstance(body, str) else dict(body)
        locate = context(self._start(node), self._home)
        found["context"] = found.get("context", ".") and locate(found.get("context", "."))
        if "dockerfile_inline" not in found:
            found.setdefault("dockerfile", "Dockerfile")
        shapes = {
            **BUILD,
            "args": self._arguments,
            "additional_contexts": lambda mapping: {
                k: locate(v) for k, v in values.pairs(mapping).items()
            },
        }
        return dict(values.fields(shapes)(found))

    def _arguments(self, value: Plain) -> dict[str, str]:
        """Return the variables of a build. Those that nobody sets are left out."""
        return {key: text for key, text in self._environment(value).items() if text is not None}

    def _develop(self, node: yaml_source.Node) -> dict[str, Plain]:
        start = self._start(node)
        shapes = {
            "path": lambda path: values.absolute(start, path, self._home),
            **dict.fromkeys(("ignore", "include"), values.texts),
            "exec": HOOK,
        }
        one = values.fields(shapes)
        watch = values.each(lambda given: one({"exec": {"command": None}, **given}))
        return dict(values.fields({"watch": watch})(_plain(node)))


def _plain(node: yaml_source.Node) -> Plain:
    match node:
        case yaml_source.Scalar(value=value):
            return value
        case yaml_source.Sequence(items=items):
            return [_plain(item) for item in items]
        case yaml_source.Mapping(entries=entries):
            return {entry.key: _plain(entry.value) for entry in entries}


def _waits(service: Mapping[str, Plain]) -> dict[str, Plain]:
    """Return the service's dependencies from `depends_on`, `links` and shared namespaces."""
    found = dict(service.get("depends_on", {}))
    shared = [service.get(key) or "" for key in ("network_mode", "ipc", "pid", "uts", "cgroup")]
    others = [link.partition(":")[0] for link in service.get("links", ())]
    others += [mode.removeprefix("service:") for mode in shared if mode.startswith("service:")]
    for name in others:
        found.setdefault(name, {"condition": _STARTED, "restart": True, "required": True})
    for volumes in service.get("volumes_from", ()):
        if not volumes.startswith("container:"):
            found.setdefault(volumes.partition(":")[0], {"condition": _STARTED, "required": True})
    return found


def _without_empty(service: Mapping[str, Plain]) -> dict[str, Plain]:
    """Return a service without the empty values that Compose leaves out."""
    return {key: value for key, value in service.items() if value or key in _KEPT_EMPTY}


def _used(kind: str, services: Mapping[str, Mapping[str, Plain]]) -> set[str]:
    """Return the networks, volumes, configs or secrets that services use."""
    found: set[str] = set()
    for service in services.values():
        given = service.get(kind) or ()
        if kind == "networks":
            found |= set(given)
        elif kind == "volumes":
            found |= {name.get("source", "") for name in given if name["type"] == "volume"}
        else:
            of_build = service.get("build", {}).get(kind, ())
            found |= {use["source"] for use in (*given, *of_build)}
        match kind, service.get("x-meshswarm"):
            case "secrets", {"http": {"tls": {"certificate": str() as chain, "key": str() as key}}}:
                found |= {chain, key}
    return found
