"""`meshswarm stop|start|restart|rollback|port`: commands for a project or some of its services."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.services import names, stopping, verbs
from meshswarm.actions.stacks.addresses import published
from meshswarm.actions.stacks.changes import completed
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import (
    Grace,
    Project,
    SomeServices,
    folder_of,
    give_grace,
    note_guess,
    services_in,
)
from meshswarm.cli.services.update import update_command
from meshswarm.cli.stacks import revisions
from meshswarm.cli.stacks.project import Message, WithData, Yes
from meshswarm.cli.terminal.arguments import Service
from meshswarm.cli.terminal.complete import complete_service
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    Detach,
    Format,
    Options,
    Output,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.output import show_document
from meshswarm.cli.terminal.progress import act
from meshswarm.errors import Conflict, NotFound
from meshswarm.formats.wording import listed
from meshswarm.model.file import FileForm
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.reports.plain import plain
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.lookups.stopped import is_stopped, started
from meshswarm.store.view import Table, View


def stop(
    ctx: typer.Context,
    services: SomeServices = None,
    project: Project = None,
    yes: Annotated[
        bool,
        typer.Option("--yes", "-y", help="Has no effect, because `stop` asks nothing."),
    ] = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    grace: Grace = None,
) -> None:
    """Stop services, and remember their replicas.

    `start`, `up` and `deploy` bring them back. Their volumes and logs stay. If you stop several
    services, each stops before the services that it depends on.

    Example: `meshswarm stop web`
    """
    options, wait_s = options_of(ctx, output), None if detach else timeout
    view = _read(options)
    chosen = _lasting(view, services, project)
    give_grace(options, chosen, grace)
    act(options, partial(stopping.stop, names=chosen, wait_s=wait_s))
    if not services and (jobs := jobs_of(view, folder_of(project).stack)):
        left = listed([job.spec.name for job in jobs])
        say(f"note: jobs are not stopped; `meshswarm job pause JOB` does that for {left}")


def start(
    ctx: typer.Context,
    services: SomeServices = None,
    project: Project = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Start stopped services with the replicas they had.

    Example: `meshswarm start web`
    """
    options, wait_s = options_of(ctx, output), None if detach else timeout
    view = _read(options)
    chosen = _lasting(view, services, project)
    act(options, partial(stopping.start, names=chosen, wait_s=wait_s))
    for spec in (started(view.find_service(name).spec) for name in chosen):
        if not spec.replicas and spec.autoscale is None:
            say(f"note: {spec.name} is scaled to 0; `meshswarm scale {spec.name}=1` runs it")


def restart(
    ctx: typer.Context,
    services: SomeServices = None,
    project: Project = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    grace: Grace = None,
) -> None:
    """Replace the tasks of services, and start stopped ones.

    Example: `meshswarm restart web`
    """
    options, wait_s = options_of(ctx, output), None if detach else timeout
    view = _read(options)
    chosen = _lasting(view, services, project)
    give_grace(options, chosen, grace)
    act(options, partial(verbs.restart, names=chosen, wait_s=wait_s))
    # Compose mounts these files from the project's folder, so its restart reads an edit.
    if with_files := [name for name in chosen if _has_sent_files(view.find_service(name).spec)]:
        say(
            f"note: a restart keeps the deployed files of {listed(with_files, most=5)}; "
            "`meshswarm up -d` sends those that you have edited"
        )


def _has_sent_files(spec: ServiceSpec) -> bool:
    has_configs = any(use.form is not FileForm.SEED for use in spec.task.files)
    has_copies = any(mount.kind is MountKind.PROJECT for mount in spec.task.mounts)
    return bool(spec.stack) and (has_configs or has_copies)


def rollback(
    ctx: typer.Context,
    service: Annotated[
        str | None,
        typer.Argument(
            help="The name of a service.",
            metavar="[SERVICE]",
            autocompletion=complete_service,
            show_default="the whole stack of this folder's project",
        ),
    ] = None,
    project: Project = None,
    to: Annotated[
        int | None,
        typer.Option(
            metavar="REVISION",
            min=1,
            help="The stack's revision. With SERVICE: a number from `service inspect`.",
        ),
    ] = None,
    yes: Yes = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    message: Message = "",
    with_data: WithData = False,
) -> None:
    """Return a project or service to its last good release.

    That is the last release that differs from the present one, and that has worked. A restart does
    not count. `stack history STACK` lists the revisions.

    Example: `meshswarm rollback`, `meshswarm rollback web`
    """
    view = _read(options_of(ctx, output))
    if service is None:
        folder = folder_of(project)
        folder.is_source(view)  # refuses the stack of another folder; a removed one may return
        stack = folder.stack
        revisions.rollback(ctx, stack, to, message, yes, detach, timeout, output, with_data)
    elif message or with_data:
        raise typer.BadParameter("--message and --with-data need the whole stack")
    else:
        (name,) = services_in(view, [service], project, to_act=True)
        if to is not None:
            say(f"note: with a service, --to takes a number of `meshswarm service inspect {name}`")
        update_command.rollback(ctx, name, to, detach, timeout, output, yes)


def port(
    ctx: typer.Context,
    service: Service,
    inside: Annotated[
        str | None,
        typer.Argument(
            help="The port in the container, such as 80 or 53/udp.",
            metavar="[PORT]",
            show_default="all ports",
        ),
    ] = None,
    project: Project = None,
    output: Output = None,
) -> None:
    """Print the addresses at which a port is published.

    Example: `meshswarm port web 80`
    """
    options = options_of(ctx, output)
    view = _read(options)
    (name,) = services_in(view, [service], project)
    note_guess(service, found := view.find_service(name))
    ports = [
        port for port in found.spec.task.ports if inside in (None, port.inside, str(port.target))
    ]
    if not ports:
        raise NotFound(
            f"{name} publishes no port {inside or ''}".rstrip(),
            hint=f"`meshswarm port-forward {name} {inside or 'PORT'}` reaches it from this host",
        )
    if is_stopped(found.spec):
        raise Conflict(f"{name} is stopped", hint=f"meshswarm start {name}")
    if not (addresses := published(view, found, ports)):
        raise Conflict(f"no task of {name} serves", hint=f"meshswarm why {name}")
    if options.format in (Format.JSON, Format.YAML):
        show_document(options, plain(addresses))
    else:
        print("\n".join(dict.fromkeys(address.address for address in addresses)))


def _read(options: Options) -> View:
    return ask(options, lambda client: client.read(*names.TABLES, Table.TASKS, Table.NODES))


def _lasting(view: View, services: Sequence[str] | None, project: str | None) -> list[str]:
    """Return the named services, or all but completed ones, so that no migration runs again."""
    over = [] if services else completed(view, folder_of(project).stack)
    named = services_in(view, services, project, to_act=True)
    return [name for name in dict.fromkeys(named) if name not in over]
