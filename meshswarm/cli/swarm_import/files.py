"""Make the files of an import: one for each stack, and the list of what needs a hand. Pure."""

import io
from collections.abc import Iterable, Iterator

from meshswarm.agent.runtimes.docker.swarm_reading import SwarmObjects
from meshswarm.cli.swarm_import import todo
from meshswarm.cli.swarm_import.stack import StackFile, project_name, stack_of
from meshswarm.cli.terminal.yaml_documents import write_yaml
from meshswarm.compose.load import load
from meshswarm.errors import Invalid

TODO = "TODO.md"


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
