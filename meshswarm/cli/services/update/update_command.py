"""`meshswarm service update|rollback|pause|resume|restart`: change a service step by step."""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import typer

from meshswarm.actions.registries.deploying import ImageUpdate
from meshswarm.actions.services import verbs
from meshswarm.actions.stacks.revisions import secrets_in_words
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import resolved
from meshswarm.cli.services.update import flags, spec_edits
from meshswarm.cli.stacks.project import Pull, ResolveImage, WithRegistryAuth, Yes, consents
from meshswarm.cli.terminal.arguments import Service, Services
from meshswarm.cli.terminal.options import (
    WAIT_S,
    AcceptDatabase,
    Detach,
    Output,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.progress import act
from meshswarm.model.resolve import Resolve


def update(
    ctx: typer.Context,
    service: Service,
    force: Annotated[
        bool, typer.Option("--force", help="Replace the tasks even if nothing changed.")
    ] = False,
    pull: Pull = False,
    resolve: ResolveImage = Resolve.ALWAYS,
    with_logins: WithRegistryAuth = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    accepts_database_changes: AcceptDatabase = False,
    rollback_on_failure: Annotated[
        bool | None,
        typer.Option(
            "--rollback-on-failure/--no-rollback-on-failure",
            help="If the new tasks fail, return to the present version instead of pausing.",
            show_default="yes, unless --failure-action is given",
        ),
    ] = None,
    **given: Any,
) -> None:
    """Change a service, and wait until all its tasks are updated.

    Settings that you do not name stay as they are. Labels, replicas, priority and the settings of
    rollouts change without a restart of tasks. The exit code is 9 if the change failed and was
    rolled back.

    Example: `meshswarm service update shop_web --image shop:2 --env-add MODE=fast`
    """
    edit = spec_edits.joined(flags.edits(given))
    if pull and resolve is not Resolve.ALWAYS:
        raise typer.BadParameter(f"give either --pull or --resolve-image {resolve.value}")
    (service,) = resolved(options_of(ctx), service)
    has_image = given["image"] is not None
    image = ImageUpdate(has_image=has_image, pull=pull, resolve=resolve, with_logins=with_logins)
    wait_s = None if detach else timeout
    if rollback_on_failure is None:
        rollback_on_failure = given["failure_action"] is None
    act(
        options_of(ctx, output),
        partial(
            verbs.update,
            rollback_on_failure=rollback_on_failure,
            name=service,
            edit=edit,
            force=force,
            image=image,
            accepts_database_changes=accepts_database_changes,
            wait_s=wait_s,
        ),
    )


def _with_options(command: Callable[..., None]) -> None:
    """Add the options of the table to the command's signature, which typer reads."""
    signature = inspect.signature(command)
    own = [
        parameter
        for parameter in signature.parameters.values()
        if parameter.kind is not parameter.VAR_KEYWORD
    ]
    added = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=kind)
        for name, kind in flags.OPTIONS.items()
    ]
    ordered = [
        own[0],
        own[1],
        *added,
        *(parameter.replace(kind=parameter.KEYWORD_ONLY) for parameter in own[2:]),
    ]
    command.__signature__ = signature.replace(parameters=ordered)  # type: ignore[attr-defined]
    command.__annotations__ |= flags.OPTIONS


_with_options(update)


def rollback(
    ctx: typer.Context,
    service: Service,
    to: Annotated[
        int | None,
        typer.Option(
            metavar="REVISION",
            min=1,
            help="The service revision to return to. `service inspect` lists the kept revisions.",
            show_default="the last that differs and has worked",
        ),
    ] = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    yes: Yes = False,
) -> None:
    """Return to an earlier revision, and wait until it runs.

    The revision becomes current again exactly as it was. If that brings back a replaced secret,
    or a volume whose data is gone, the command asks on a terminal, and needs `--yes` elsewhere.

    Example: `meshswarm service rollback shop_web --to 3`
    """
    options, wait_s = options_of(ctx, output), None if detach else timeout
    (service,) = resolved(options_of(ctx), service)
    secrets = ask(options, partial(verbs.secrets_of_rollback, name=service, to=to))
    emptiness = ask(options, partial(verbs.emptiness_of_rollback, name=service, to=to))
    action = partial(
        verbs.rollback,
        name=service,
        to=to,
        with_secrets=consents(secrets_in_words(secrets) if secrets else "", yes=yes),
        with_empty_volumes=consents(emptiness, yes=yes),
        wait_s=wait_s,
    )
    act(options, action)


def pause(ctx: typer.Context, service: Service, output: Output = None) -> None:
    """Pause the rollout of a service.

    Replacements that are in progress are completed.

    Example: `meshswarm service pause shop_web`
    """
    (service,) = resolved(options_of(ctx), service)
    act(options_of(ctx, output), partial(verbs.pause, name=service))


def resume(
    ctx: typer.Context,
    service: Service,
    step: Annotated[
        bool | None,
        typer.Option(
            "--step/--all",
            help="Continue with one step only, or with all that is left.",
            show_default="as in the settings of the service",
        ),
    ] = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Continue a paused rollout, and wait until it is done.

    With `--step` the command waits until the next step is done.

    Example: `meshswarm service resume shop_web --step`
    """
    wait_s = None if detach else timeout
    (service,) = resolved(options_of(ctx), service)
    act(options_of(ctx, output), partial(verbs.resume, name=service, step=step, wait_s=wait_s))


def restart(
    ctx: typer.Context,
    services: Services,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Replace all tasks of services, and wait until the new ones run.

    Tasks are replaced in the order and number of an update.

    Example: `meshswarm service restart shop_web`
    """
    wait_s = None if detach else timeout
    services = resolved(options_of(ctx), *services)
    act(options_of(ctx, output), partial(verbs.restart, names=services, wait_s=wait_s))
