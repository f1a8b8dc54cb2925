"""Return a stack to an earlier revision, and wait until that runs."""

from attrs import evolve, frozen

from meshswarm.actions.checks import before
from meshswarm.actions.checks.rights import rights_first
from meshswarm.actions.events import (
    Accepted,
    Proposing,
    Recorder,
    Result,
    Tell,
    ignore,
    info,
    note,
    warning,
)
from meshswarm.actions.stacks.revisions import HISTORY, goal_of
from meshswarm.actions.waiting.wait import TABLES, WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.stack_revisions import (
    find_revision,
    restored_spec,
    revision_before,
    secrets_brought_back,
)
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.view import Table


@frozen(kw_only=True)
class PlannedRollback:
    """A checked rollback. The cluster refuses it if the stack gets another revision first."""

    command: RollBackStack
    spec: StackSpec
    secrets: tuple[str, ...]
    """The secrets whose replaced contents would come back."""


def secrets_in_words(secrets: tuple[str, ...]) -> str:
    """Return the sentence that says which replaced secrets a rollback brings back."""
    noun = "secret" if len(secrets) == 1 else "secrets"
    return f"this rollback brings back the replaced {noun} {listed(secrets)}"


async def plan_rollback(
    client: Client, stack: str, to: int | None = None, *, message: str = "", tell: Tell = ignore
) -> PlannedRollback:
    """Check the return to a revision, by default to the last one that succeeded before.

    :raises NotFound: if the stack or the revision does not exist.
    :raises Conflict: if there is no earlier revision, or if it no longer fits the cluster.
    """
    tables = (*before.TABLES, *TABLES, *HISTORY, Table.SECRETS, Table.KEPT_FILES)
    view = await client.read(*dict.fromkeys(tables))
    target = revision_before(view, stack) if to is None else find_revision(view, stack, to)
    latest = view.stacks[stack].revision
    command = RollBackStack(name=stack, to=target.number, builds_on=latest, message=message)
    spec = restored_spec(view, target)
    async with rights_first(client, command):
        before.check_stack(view, spec, tell)
    for old, kept in zip(target.spec.services, spec.services, strict=True):
        if old.task != kept.task:
            tell(note(f"{old.name} has completed, so it keeps its version and does not run again"))
    secrets = tuple(secrets_brought_back(view, target))
    return PlannedRollback(command=command, spec=spec, secrets=secrets)


async def roll_back(
    client: Client,
    plan: PlannedRollback,
    *,
    with_secrets: bool = False,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> Result:
    """Carry out the rollback. With `wait_s` None, return once the cluster has accepted it.

    :raises Conflict: if it brings back replaced secrets, unless `with_secrets` allows that.
    """
    record, name, number = Recorder(tell), plan.command.name, plan.command.to
    if plan.secrets and not with_secrets:
        raise Conflict(secrets_in_words(plan.secrets), hint="nothing was changed; add --yes")
    if plan.secrets:
        record(warning(secrets_in_words(plan.secrets)))
    record(Proposing())
    effects = (await client.propose(plan.command)).effects
    record(Accepted(effects))
    if wait_s is None:
        record(info(f"stack {name} returns to revision {number}"))
        return record.result
    gone = frozenset(one for one, effect in effects if effect == "removed")
    await wait(client, evolve(goal_of(plan.spec), gone=gone), wait_s, record)
    record(info(f"stack {name} runs as revision {number} says"))
    return record.result
