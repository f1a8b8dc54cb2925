"""The command `meshswarm import swarm`."""

import io
from collections.abc import Iterable, Iterator
from pathlib import Path
from shlex import quote
from typing import Annotated

import typer

from meshswarm.agent.runtimes.docker.swarm_reading import SwarmObjects, read_swarm
from meshswarm.api.docker.bodies import conformed
from meshswarm.api.docker.specs.shape import SERVICE
from meshswarm.cli.swarm_import.compose_file import Json, StackFile, project_name, stack_of
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.whole_file import check_target, written
from meshswarm.cli.terminal.yaml_documents import write_yaml
from meshswarm.compose.load import load
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.builds.agent.client_engine import use_docker_context
from meshswarm.formats.wording import count
from meshswarm.model.registry import HUB, registry_of

app = typer.Typer(no_args_is_help=True, help="Write Compose files for what another system runs.")

TODO = "TODO.md"


@app.callback()
def group() -> None:
    """Keep `swarm` a subcommand, although it is the only one."""


@app.command()
def swarm(
    folder: Annotated[
        Path, typer.Argument(metavar="FOLDER", help="Where to write the files.")
    ] = Path("from-swarm"),
    host: Annotated[
        str,
        typer.Option(
            "--host",
            "-H",
            metavar="URL",
            help="The engine of one of the swarm's managers, such as unix:///var/run/docker.sock.",
            show_default="the engine that `docker` uses",
        ),
    ] = "",
    force: Annotated[bool, typer.Option("--force", help="Replace files that exist.")] = False,
) -> None:
    """Write Compose files for a running Docker swarm.

    Each stack gets STACK.yml, and TODO.md lists what needs a hand, such as the contents of secrets.
    The swarm is only read, and nothing is deployed. The names of the files go to standard output.

    Example: `meshswarm import swarm ./stacks`
    """
    if not host:
        use_docker_context()
    objects = read_swarm(host)
    texts = files_of(objects)
    for name in texts:
        check_target(folder / name, force=force)
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(folder)) from error
    for name, text in texts.items():
        with written(folder / name) as file:
            file.write(text.encode())
        print(folder / name)
    say(f"Read {count(len(objects.services), 'service')}. Begin with {folder / TODO}.")


def files_of(swarm: SwarmObjects) -> dict[str, str]:
    """Return the text of each file by its name."""
    networks = {network["Id"]: network for network in swarm.networks}
    stacks: dict[str, StackFile] = {}
    notes: dict[str, list[str]] = {}
    general = list(of_cluster(swarm))
    for service in sorted(swarm.services, key=lambda service: service["Spec"]["Name"]):
        old, stack = service["Spec"]["Name"], stack_of(service)
        if not service["Spec"]["TaskTemplate"].get("ContainerSpec"):
            general.append(f"{old} was left out: it runs no containers.")
            continue
        file = stacks.setdefault(project_name(stack), StackFile(stack, networks))
        key = file.add(service)
        own = list(of_service(swarm, service))
        if (new := f"{file.name}_{key}") != old:
            own.insert(0, f"It will be named {new}. Other services still reach it as {old}.")
        notes.setdefault(file.name, []).extend(f"**{key}**: {text}" for text in own)
    texts, parts = {}, [_section("Before the first deploy", general)]
    for name, file in sorted(stacks.items()):
        stream = io.StringIO()
        write_yaml(file.document, stream, is_unicode=True)
        text = texts[f"{name}.yml"] = stream.getvalue()
        last = f"Free its ports in Swarm, then: `meshswarm deploy {name}.yml`"
        parts.append(_section(f"Stack {name}", [*notes[name], *_faults(name, text), last]))
    return texts | {TODO: "\n".join(("# From Swarm to meshswarm\n", *parts))}


def _faults(name: str, text: str) -> Iterator[str]:
    """Yield what a deploy would refuse in the file, or warn of."""
    try:
        loaded = load(
            text.encode(),
            file=f"{name}.yml",
            name=None,
            directory="/",
            environment={},
            read=lambda path: None,
        )
    except Invalid as error:
        yield from (
            f"A deploy refuses this: {detail}" for detail in error.details or [error.message]
        )
    else:
        yield from (f"A deploy warns: {warning}" for warning in loaded.warnings)


def _section(title: str, items: Iterable[str]) -> str:
    return f"## {title}\n\n" + "".join(f"- [ ] {item}\n" for item in items)


def of_cluster(swarm: SwarmObjects) -> Iterator[str]:
    """Yield what must be in the cluster before the first deploy."""
    for node in sorted(swarm.nodes, key=_hostname):
        spec, name = node["Spec"], _hostname(node)
        labels = sorted((spec.get("Labels") or {}).items())
        options = " ".join(f"--label-add {quote(f'{key}={value}')}" for key, value in labels)
        then = f", then: `meshswarm node update {quote(name)} {options}`" if options else "."
        yield f"Add the host {name} as a {spec['Role']}{then}"
    for spec in sorted((secret["Spec"] for secret in swarm.secrets), key=lambda spec: spec["Name"]):
        command = f"meshswarm secret create {quote(spec['Name'])} FILE"
        yield f"Swarm does not reveal the secret {spec['Name']}: `{command}`{_remarks(spec)}"
    for spec in sorted((config["Spec"] for config in swarm.configs), key=lambda spec: spec["Name"]):
        name = quote(spec["Name"])
        read = f"docker config inspect {name} -f '{{{{json .Spec.Data}}}}' | tr -d '\"' | base64 -d"
        yield f"Copy the config: `{read} | meshswarm config create {name} -`{_remarks(spec)}"
    images = (_container(service).get("Image") for service in swarm.services)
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
    for variable in container.get("Env") or ():
        if "=" not in variable:
            yield f"The variable {variable} without a value"
    reserved = (task.get("Resources") or {}).get("Reservations") or {}
    if any("NamedResourceSpec" in resource for resource in reserved.get("GenericResources") or ()):
        yield "The reservation of a device by its name"
    if any(
        (mount.get("TmpfsOptions") or {}).get("Options") for mount in container.get("Mounts") or ()
    ):
        yield "The options of a tmpfs"


def _container(service: Json) -> Json:
    return dict(service["Spec"]["TaskTemplate"].get("ContainerSpec") or {})


def _hostname(node: Json) -> str:
    return str(node.get("Description", {}).get("Hostname") or node["ID"])
