"""Change one variable of a stack without its file: plan the change, or release it like a deploy."""

import re
from enum import StrEnum

from attrs import evolve, frozen

from meshswarm.actions.backups.rehearsing import rehearse
from meshswarm.actions.checks import before
from meshswarm.actions.checks.databases import check_databases
from meshswarm.actions.events import Accepted, Proposing, Recorder, Tell, ignore, note
from meshswarm.actions.stacks import revisions
from meshswarm.actions.stacks.changes import check_plan_base
from meshswarm.actions.stacks.deploy import Submitted, follow
from meshswarm.actions.stacks.dry_run import Plan, Planned, plan_of
from meshswarm.actions.stacks.kept_variables import kept_in, left_to_file, with_each, with_variable
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.standby.snapshots import before_deploy
from meshswarm.actions.waiting.wait import WAIT_S, change_accepted
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.errors import Invalid, NotFound
from meshswarm.forecast.forecast import Question, forecast
from meshswarm.ids import Index
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutStack
from meshswarm.store.handlers.stack_revisions import present_stack
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.view import View

MAX_VALUE_BYTES = 32 << 10

ALL = "*"
"""Stands for all services and jobs of the stack."""

_NAME = re.compile(r"[^\s=\x00]{1,255}")


class VariableAction(StrEnum):
    """The ways to change a variable."""

    SET = "set"
    REMOVE = "remove"
    LEAVE = "leave"
    """The value stays for now, and the next deploy sets it as the file says."""


@frozen(kw_only=True)
class VariableChange:
    """A change of one variable. Raises `Invalid` if no process could have the variable."""

    stack: str
    name: str
    value: str = ""
    action: VariableAction = VariableAction.SET
    service: str = ""
    """The full name of a service or job, or `ALL`; empty for those that have the variable."""

    def __attrs_post_init__(self) -> None:
        if not _NAME.fullmatch(self.name):
            raise Invalid("a variable's name has 1 to 255 characters, and no space or `=`")
        if "\0" in self.value or len(self.value.encode()) > MAX_VALUE_BYTES:
            raise Invalid(f"a value has at most {MAX_VALUE_BYTES >> 10} KiB, and no null character")

    def concerns(self, spec: ServiceSpec) -> bool:
        """Return whether the change is meant for this service or job."""
        if self.service:
            return self.service in (ALL, spec.name) and not spec.task.is_one_off
        has_it = self.name in spec.task.environment or self.name in kept_in(spec)
        return has_it and not spec.task.is_one_off

    def edited(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec after the change."""
        if not self.concerns(spec):
            return spec
        if self.action is VariableAction.LEAVE:
            return left_to_file(spec, self.name)
        is_set = self.action is VariableAction.SET
        return with_variable(spec, self.name, self.value if is_set else None)


async def plan_variable(client: Client, change: VariableChange, *, tell: Tell = ignore) -> Plan:
    """Return the plan of the change. Raises the error with which it would be refused."""
    record, view = Recorder(tell), await client.read()
    put = PutStack(spec=await _checked(client, view, change, record))
    applied = apply_command(evolve(view, index=Index(view.index + 1)), put)
    if applied.outcome.error is not None:
        raise applied.outcome.error
    effects, foreseen = applied.outcome.effects, forecast(view, Question(commands=(put,)), now_ms())
    by_name = {service.name: service for service in foreseen.services}
    return Plan(
        changes=plan_of(change.stack, view, applied.view, effects, by_name),
        forecast=foreseen,
        dry_run=Planned(commands=(put,), effects=effects, before=view, after=applied.view),
        warnings=record.result.warnings,
    )


async def change_variable(
    client: Client,
    change: VariableChange,
    plan_base: str | None = None,
    *,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> None:
    """Give the stack a revision with the change, which the cluster undoes if it fails.

    Raises like `deploy.deploy`, and `NotFound` if the change concerns no service or job.
    """
    view = await client.read()
    check_plan_base(view, change.stack, plan_base)
    spec = await _checked(client, view, change, tell)
    await rehearse(client, spec, (), tell, wanted=None)
    latest = latest_revision(view, spec.name)
    unscaled = frozenset(latest.note.without_replicas if latest else ())
    loaded = Loaded(spec=spec, files=(), warnings=(), without_replicas=unscaled)
    choices = Choices(message=f"{change.action} the variable {change.name}")
    put = await revisions.put_command(client, view, loaded, spec, choices, tell)
    await before_deploy(client, view, spec, {}, tell)
    tell(Proposing())
    effects = (await client.propose(put)).effects
    with change_accepted():
        tell(Accepted(effects))
        guarded = await revisions.guarded_revision(client, put, tell)
        number = revisions.number_of(await client.read(*revisions.HISTORY), spec.name)
    changed = tuple(x for x in spec.services if x != view.find_service(x.name).spec)
    submitted = Submitted(
        spec=evolve(spec, services=changed),
        effects=effects,
        without_replicas=(),
        guarded=guarded,
        revision=number,
        ending=f"stack {spec.name} has the change of {change.name}",
    )
    await follow(client, submitted, wait_s, tell)


async def _checked(client: Client, view: View, change: VariableChange, tell: Tell) -> StackSpec:
    """Return the stack with the change, after the checks of a deploy."""
    if change.stack not in view.stacks:
        raise NotFound(f"there is no stack {change.stack!r}", hint="meshswarm stack ls")
    present = present_stack(view, change.stack)
    if not any(map(change.concerns, specs_of(present))):
        if change.service:
            raise NotFound(f"stack {change.stack} has no service or job {change.service!r}")
        raise NotFound(
            f"no service of {change.stack} has the variable {change.name}",
            hint="to add it, choose the service that gets it",
        )
    stack = with_each(present, change.edited)
    await before.check_rights(client, PutStack(spec=stack))
    before.check_stack(view, stack, tell)
    changed = [spec for spec in stack.services if spec not in present.services]
    await check_databases(client, changed, tell, hint=None)
    if change.action is VariableAction.LEAVE:
        tell(note(f"the next deploy of {stack.name} sets {change.name} as its file says"))
    elif stack != present:
        tell(note(f"later deploys keep this change, until their file changes {change.name}"))
    return stack
