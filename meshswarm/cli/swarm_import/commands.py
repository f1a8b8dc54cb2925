"""The command `meshswarm import swarm`."""

import io
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.agent.runtimes.docker.swarm_reading import SwarmObjects, read_swarm
from meshswarm.cli.swarm_import import todo
from meshswarm.cli.swarm_import.stack import StackFile, project_name, stack_of
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.whole_file import check_target, written
from meshswarm.cli.terminal.yaml_documents import write_yaml
from meshswarm.compose.load import load
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.builds.agent.client_engine import use_docker_context
from meshswarm.formats.wording import count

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
    networks = {one["Id"]: one for one in swarm.networks}
    stacks: dict[str, StackFile] = {}
    notes: dict[str, list[str]] = {}
    general = list(todo.of_cluster(swarm))
    for service in sorted(swarm.services, key=lambda one: one["Spec"]["Name"]):
        old, stack = service["Spec"]["Name"], stack_of(service)
        if not service["Spec"]["TaskTemplate"].get("ContainerSpec"):
            general.append(f"{old} was left out: it runs no containers.")
            continue
        file = stacks.setdefault(project_name(stack), StackFile(stack, networks))
        key = file.add(service)
        own = list(todo.of_service(swarm, service))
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
        yield from (f"A deploy refuses this: {one}" for one in error.details or [error.message])
    else:
        yield from (f"A deploy warns: {one}" for one in loaded.warnings)


def _section(title: str, items: Iterable[str]) -> str:
    return f"## {title}\n\n" + "".join(f"- [ ] {item}\n" for item in items)
