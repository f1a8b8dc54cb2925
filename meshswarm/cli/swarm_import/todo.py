"""List what the Compose files cannot say of a swarm. Pure."""

from collections.abc import Iterator
from shlex import quote

from meshswarm.agent.runtimes.docker.swarm_reading import SwarmObjects
from meshswarm.api.docker.bodies import conformed
from meshswarm.api.docker.specs.shape import SERVICE
from meshswarm.cli.swarm_import.service import Json
from meshswarm.errors import Invalid
from meshswarm.model.registry import HUB, registry_of


def of_cluster(swarm: SwarmObjects) -> Iterator[str]:
    """Yield what must be in the cluster before the first deploy."""
    for node in sorted(swarm.nodes, key=_hostname):
        spec, name = node["Spec"], _hostname(node)
        labels = sorted((spec.get("Labels") or {}).items())
        options = " ".join(f"--label-add {quote(f'{key}={value}')}" for key, value in labels)
        then = f", then: `meshswarm node update {quote(name)} {options}`" if options else "."
        yield f"Add the host {name} as a {spec['Role']}{then}"
    for spec in sorted((one["Spec"] for one in swarm.secrets), key=lambda one: one["Name"]):
        command = f"meshswarm secret create {quote(spec['Name'])} FILE"
        yield f"Swarm does not reveal the secret {spec['Name']}: `{command}`{_remarks(spec)}"
    for spec in sorted((one["Spec"] for one in swarm.configs), key=lambda one: one["Name"]):
        name = quote(spec["Name"])
        read = f"docker config inspect {name} -f '{{{{json .Spec.Data}}}}' | tr -d '\"' | base64 -d"
        yield f"Copy the config: `{read} | meshswarm config create {name} -`{_remarks(spec)}"
    images = (_container(one).get("Image") for one in swarm.services)
    for host in sorted({registry_of(image) for image in images if image} - {HUB}):
        yield f"If {host} needs a login: `meshswarm registry login {quote(host)}`"


def _remarks(spec: Json) -> str:
    is_template = bool((spec.get("Templating") or {}).get("Name"))
    return " It is a template: add `template_driver: golang` to the file." if is_template else ""


def of_service(swarm: SwarmObjects, service: Json) -> Iterator[str]:
    """Yield what needs a decision for one service."""
    container, task = _container(service), service["Spec"]["TaskTemplate"]
    yield from _of_data(swarm, service)
    yield from (f"{path} was left out." for path in _left_out(service["Spec"]))
    tag, _, digest = container["Image"].partition("@")
    if digest and tag.endswith(":latest"):
        yield f"It runs {digest}; a deploy takes what {tag} is by then."
    if any(mode.endswith("Job") for mode in service["Spec"]["Mode"]):
        yield "It is a job, which the first deploy runs again."
    if "swarm-cronjob" in tag:
        yield "Remove this service: meshswarm runs the labels `swarm.cronjob.*` by itself."
    for text in (task.get("Placement") or {}).get("Constraints") or ():
        if text.strip().lower().startswith("node.id"):
            yield f"Nodes get new ids: replace `{text}` by a constraint on node.hostname."


def _of_data(swarm: SwarmObjects, service: Json) -> Iterator[str]:
    ids = {task.get("NodeID") for task in swarm.tasks if task["ServiceID"] == service["ID"]}
    hosts = ", ".join(sorted(_hostname(node) for node in swarm.nodes if node["ID"] in ids))
    for mount in _container(service).get("Mounts") or ():
        kind, source = mount.get("Type", "bind"), mount.get("Source")
        if kind == "bind" and str(source).endswith("/docker.sock"):
            yield (
                "The engine's socket does not show the cluster. If the service reads the swarm, "
                "give it a client certificate instead: `meshswarm help from-swarm`."
            )
        elif kind == "bind":
            yield f"{source} must exist on each host that may run it."
        elif kind == "volume" and source:
            yield (
                f"The data of the volume {source} is on {hosts or 'the hosts that ran it'}. Add a "
                "constraint on node.hostname, and stop the service in Swarm before the deploy."
            )
        elif kind == "volume":
            yield f"The volume at {mount['Target']} has no name, and begins empty."


def _left_out(spec: Json) -> Iterator[str]:
    """Yield the fields that the file lacks: those of later releases, and those without a key."""
    try:
        yield from conformed(spec, SERVICE)[1]
    except Invalid as error:
        yield f"What this describes ({error.message})"
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    privileges = container.get("Privileges") or {}
    if privileges.get("CredentialSpec"):
        yield "The credential spec for Windows"
    if (privileges.get("Seccomp") or {}).get("Mode") == "custom":
        yield "The seccomp profile (see `security_opt`)"
    for one in container.get("Env") or ():
        if "=" not in one:
            yield f"The variable {one} without a value"
    reserved = (task.get("Resources") or {}).get("Reservations") or {}
    if any("NamedResourceSpec" in one for one in reserved.get("GenericResources") or ()):
        yield "The reservation of a device by its name"
    if any((one.get("TmpfsOptions") or {}).get("Options") for one in container.get("Mounts") or ()):
        yield "The options of a tmpfs"


def _container(service: Json) -> Json:
    return dict(service["Spec"]["TaskTemplate"].get("ContainerSpec") or {})


def _hostname(node: Json) -> str:
    return str(node.get("Description", {}).get("Hostname") or node["ID"])
