"""Find the stack and the services that a command means."""

from collections.abc import Callable, Sequence
from functools import cache
from typing import Annotated

import typer

from meshswarm.actions.services.names import TABLES, full_name, volume_name
from meshswarm.actions.stacks.folder import ProjectFolder, find_folder
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.complete import complete_service, complete_stack
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, seconds_of
from meshswarm.errors import NotFound
from meshswarm.model.job import Job
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.store.lookups.names import may_be_chance, no_stack
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.services.stopping import set_grace

SomeServices = Annotated[
    list[str] | None,
    typer.Argument(
        help="The names of the services.",
        metavar="[SERVICE]...",
        autocompletion=complete_service,
        show_default="all services of this folder's project",
    ),
]
Project = Annotated[
    str | None,
    typer.Option(
        "--project-name",
        "-p",
        metavar="STACK",
        help="The name of the stack.",
        autocompletion=complete_stack,
        show_default="that of this folder's project",
    ),
]
Grace = Annotated[
    float | None,
    typer.Option(
        "-t",
        "--grace",
        parser=seconds_of,
        metavar="DURATION",
        help="Kill tasks that have not stopped after this time.",
        show_default="their `stop_grace_period`",
    ),
]


def folder_of(project: str | None = None) -> ProjectFolder:
    """Return the named project, or that of the working directory. Raise a usage error for none."""
    if project == "":  # as from a variable that a script has not set
        raise typer.BadParameter("the name is empty", param_hint="--project-name")
    if (folder := find_folder(name=project)) is None:
        raise typer.BadParameter(
            "there is no Compose file here; go to a project's folder, or name what you mean"
        )
    return folder


def stack_of(view: View, folder: ProjectFolder) -> str:
    """Return the folder's stack, which must exist and must not run another folder's project."""
    if folder.stack not in view.stacks:
        hint = "`meshswarm up -d` deploys a project; `meshswarm ls` lists the stacks"
        if folder.path is None:
            raise no_stack(folder.stack, view.stacks)
        raise NotFound(f"this project's stack {folder.stack} is not deployed", hint=hint)
    folder.is_source(view)
    return folder.stack


def services_in(
    view: View, names: Sequence[str] | None, project: str | None = None, *, to_act: bool = False
) -> list[str]:
    """Return the full names of these services, or of all that the project has besides jobs."""
    if not names:
        services = view.services_of(stack_of(view, folder_of(project)))
        return [service.spec.name for service in services if not service.spec.mode.is_job]
    folder = cache(lambda: find_folder() if project is None else folder_of(project))
    names = [full_name(view, name, folder) for name in names]
    return [view.find_service(name, to_act=to_act).spec.name for name in names]


def note_guess(text: str, found: Service | Job | Node, tell: Callable[[str], None] = say) -> None:
    """Say on stderr if a short word was taken for the beginning of this object's id."""
    name = found.name if isinstance(found, Node) else found.spec.name
    if may_be_chance(text, found.id) and not f"_{name}".endswith(f"_{text}"):
        tell(f"note: this shows {name}, whose id begins with {text!r}")


def resolved(options: Options, *names: str) -> list[str]:
    """Ask the cluster for the full names of these services or jobs."""
    if options.has_full_names:
        return list(names)
    view = ask(options, lambda client: client.read(*TABLES))
    return [full_name(view, name) for name in names]


def volume_meant(options: Options, text: str) -> str:
    """Ask the cluster for the full name of this volume."""
    tables = (Table.HELD_VOLUMES, Table.VOLUME_SETS, Table.STACKS)
    return volume_name(ask(options, lambda client: client.read(*tables)), text)


def give_grace(options: Options, names: Sequence[str], grace_s: float | None) -> None:
    """Carry out the option `-t` for the tasks of these services, if it was given."""
    if grace_s is not None:
        ask(options, lambda client: set_grace(client, names, grace_s, tell=options.on_notice))
