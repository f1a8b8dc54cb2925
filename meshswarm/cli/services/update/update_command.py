"""`meshswarm service update|rollback|pause|resume|restart`: change a service step by step."""

import inspect
from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshswarm.cli.registries.options import Pull, ResolveImage, WithRegistryAuth
from meshswarm.cli.services.update import flags
from meshswarm.cli.terminal.arguments import Service, Services
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Timeout, options_of
from meshswarm.model.resolve import Resolve

if TYPE_CHECKING:
    from collections.abc import Callable

    from meshswarm.store.commands import Command
    from meshswarm.store.view import View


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
    **given: Any,
) -> None:
    """Change a service, and wait until all its tasks are updated.

    Settings that you do not name stay as they are. Labels, replicas, priority and the settings of
    rollouts change without a restart of tasks. The exit code is 9 if the change failed and was
    rolled back.

    Example: `meshswarm service update shop_web --image shop:2 --env-add MODE=fast`
    """
    from meshswarm.cli.registries.deploying import ImageUpdate
    from meshswarm.cli.services.carry_out import carry_out
    from meshswarm.cli.services.update import spec_edits
    from meshswarm.cli.services.wait_state import Goal

    changes = flags.edits(given)
    if pull and resolve is not Resolve.ALWAYS:
        raise typer.BadParameter(f"give either --pull or --resolve-image {resolve.value}")
    has_image = given["image"] is not None
    image = ImageUpdate(has_image=has_image, pull=pull, resolve=resolve, with_logins=with_logins)
    carry_out(
        options_of(ctx, output),
        spec_edits.put(service, changes, say),
        *([spec_edits.forced(service, changes)] if force else []),
        detach=detach,
        timeout_s=timeout,
        goal=Goal(is_step=True, is_restart=force),
        amend=image.apply,
    )


def _with_options(command: "Callable[..., None]") -> None:
    """Add the options of the table to the command's signature, which typer reads."""
    signature = inspect.signature(command)
    own = [one for one in signature.parameters.values() if one.kind is not one.VAR_KEYWORD]
    added = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=kind)
        for name, kind in flags.OPTIONS.items()
    ]
    ordered = [own[0], own[1], *added, *(one.replace(kind=one.KEYWORD_ONLY) for one in own[2:])]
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
            help="The revision to return to. `service inspect` lists the kept revisions.",
            show_default="the one before the last rollout",
        ),
    ] = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Return to an earlier revision, and wait until it runs.

    The revision becomes current again exactly as it was.

    Example: `meshswarm service rollback shop_web --to 3`
    """
    from meshswarm.cli.services.carry_out import carry_out
    from meshswarm.store.commands import RollBackService

    def make(view: "View") -> "Command":
        found = view.find_service(service)
        last, number = view.rollouts.get(found.id), to
        if number is None and last is not None and not last.phase.goes_back:
            number = last.stable_revision if last.stable_revision != found.revision else None
        return RollBackService(service_id=found.id, revision=number)

    carry_out(options_of(ctx, output), make, detach=detach, timeout_s=timeout)


def pause(ctx: typer.Context, service: Service, output: Output = None) -> None:
    """Pause the rollout of a service.

    Replacements that are in progress are completed.

    Example: `meshswarm service pause shop_web`
    """
    from meshswarm.cli.services.carry_out import carry_out
    from meshswarm.store.commands import PauseRollout

    def make(view: "View") -> "Command":
        return PauseRollout(service_id=view.find_service(service).id)

    carry_out(options_of(ctx, output), make, detach=True, timeout_s=0)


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
    from meshswarm.cli.services.carry_out import carry_out
    from meshswarm.cli.services.wait_state import Goal
    from meshswarm.store.commands import ResumeRollout

    def make(view: "View") -> "Command":
        found = view.find_service(service)
        last = view.rollouts.get(found.id)
        goes_back = last is not None and last.phase.goes_back
        policy = found.spec.rollback if goes_back else found.spec.update
        return ResumeRollout(service_id=found.id, step=policy.step if step is None else step)

    goal = Goal(is_step=step is not False)
    carry_out(options_of(ctx, output), make, detach=detach, timeout_s=timeout, goal=goal)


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
    from meshswarm.cli.services.carry_out import carry_out
    from meshswarm.cli.services.wait_state import Goal
    from meshswarm.store.commands import RestartService

    def making(name: str) -> "Callable[[View], Command]":
        return lambda view: RestartService(service_id=view.find_service(name).id)

    carry_out(
        options_of(ctx, output),
        *(making(name) for name in services),
        detach=detach,
        timeout_s=timeout,
        goal=Goal(is_step=True, is_restart=True),
    )
