"""Check new specs against the cluster before they are proposed.

Every way to change a stack or a service calls `check_stack` or `check_services`. These checks are
not part of `store.apply`, because the result of a command in the log may never change.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.actions.checks.colocation import (
    changes_colocation,
    check_colocation,
    names_in,
    refuse_second_database,
)
from meshswarm.actions.checks.effect import Effect, effect_of
from meshswarm.actions.checks.network_specs import needs_check, refuse_stuck
from meshswarm.actions.checks.routes import check_routes, check_routes_of
from meshswarm.actions.checks.volume_groups import check_standby
from meshswarm.actions.events import Tell, warn
from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.model.access import AccessRole
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import Command
from meshswarm.store.guards.clashes import refuse_clashes, refuse_taken_names
from meshswarm.store.guards.powers import needs_grants
from meshswarm.store.guards.volume_changes import changes_held_volumes, refuse_changed_volumes
from meshswarm.store.lookups import git
from meshswarm.store.view import Table, View

TABLES = (
    Table.SERVICES,
    Table.JOBS,
    Table.RUNS,
    Table.NODES,
    Table.HELD_VOLUMES,
    Table.VOLUME_SETS,
    Table.NETWORKS,
    Table.HTTP_ENTRIES,
    Table.CERTIFICATES,
    Table.OWNERS,
    Table.STACKS,
    Table.CLUSTER_DEFAULTS,
    *git.TABLES,
)
"""The tables that the checks always need."""

TASK_TABLES = (Table.TASKS, Table.REVISIONS)
"""The large tables, which the checks need only if `needs_tasks` says so."""


def needs_tasks(view: View, stack: StackSpec) -> bool:
    """Return whether `check_stack` needs a view with `TASK_TABLES`."""
    return changes_held_volumes(view, stack.services, stack.jobs) or needs_check(view, stack)


def check_stack(view: View, stack: StackSpec, tell: Tell) -> None:
    """Check a stack that takes the place of all services and jobs with its name.

    :raises Invalid: if the entry would refuse a route.
    :raises Conflict: if a port, volume, network, co-location or standby cannot be as asked.
    """
    check_routes(view, stack, tell)
    refuse_clashes(view, specs_of(stack), stack.name)
    refuse_taken_names(view, stack)
    refuse_changed_volumes(view, stack.services, stack.jobs)
    if needs_check(view, stack):
        refuse_stuck(view, stack)
    refuse_second_database(view, specs_of(stack))
    check_colocation(view, specs_of(stack), names_in(view, stack.name), tell)
    check_standby(view, specs_of(stack), names_in(view, stack.name), tell)
    _tell_effect(effect_of(view, specs_of(stack), stack.name), tell)


def check_services(view: View, specs: Sequence[ServiceSpec], tell: Tell) -> None:
    """Check services that are created or changed while the rest of their stacks stays.

    Raises like `check_stack`, but only for what changes: a service with an old fault can still be
    scaled or corrected. `view` must have all tables of this module.
    """
    refuse_clashes(view, specs)
    refuse_second_database(view, specs)
    for spec in specs:
        check_routes_of(view, spec, tell)
        refuse_changed_volumes(view, [spec])
        present = view.service_named(spec.name)
        if present is None or present.spec.task.networks != spec.task.networks:
            part = StackSpec(name=spec.stack or "", services=(spec,))
            if needs_check(view, part):
                refuse_stuck(view, part, is_whole=False)
        if present is None or changes_colocation(present.spec, spec):
            check_colocation(view, [spec], (), tell, is_whole=False)
    if specs:
        check_standby(view, specs, (), tell)
        _tell_effect(effect_of(view, specs), tell)


def _tell_effect(effect: Effect, tell: Tell) -> None:
    warn(tell, [*effect.left, *effect.renewed, *effect.deleted])


@asynccontextmanager
async def rights_first(client: Client, *commands: Command) -> AsyncIterator[None]:
    """Raise `Denied` in place of a `Conflict` if a manager would deny one of the commands."""
    try:
        yield
    except Conflict:
        await check_rights(client, *commands)
        raise


async def check_rights(client: Client, *commands: Command, is_plan: bool = False) -> None:
    """Raise `Denied` if a manager would deny a command of this limited key or git source.

    For a plan, a client that may only look is judged as if it could deploy.
    """
    member = (await client.read(Table.MEMBERS)).members.get(client.member_id, client.stand_in)
    if member is not None and needs_grants(member.name, member.access):
        access = evolve(member.access, role=AccessRole.DEPLOY) if is_plan else member.access
        view = await client.read(*(table for table in Table if table is not Table.TASKS))
        for command in commands:
            check_command(command, member.name, access, view)
