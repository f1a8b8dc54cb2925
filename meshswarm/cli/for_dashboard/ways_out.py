"""Carry out the buttons whose commands connect twice, around a question, in one connection."""

from meshswarm.actions.backups import restoring
from meshswarm.actions.events import Tell
from meshswarm.actions.stacks import rollback
from meshswarm.actions.standby import takeovers
from meshswarm.client import Client
from meshswarm.control.explain.outages import outage_of
from meshswarm.errors import Conflict
from meshswarm.store.topics.backups import BeginRestores


async def restore(client: Client, name: str) -> None:
    """Begin to restore a service, unless its data has returned since the page was drawn."""
    view = await client.read()
    slot = view.held_volumes.get(name)
    outage = outage_of(view, view.find_service(slot.service if slot else name))
    if outage is None or outage.is_restoring:
        raise Conflict(f"{name} does not wait for you any more", hint=f"meshswarm why {name}")
    await client.propose(BeginRestores(restores=tuple(restoring.planned(view, name))))


async def take_over(client: Client, name: str) -> None:
    """Let a standby take the volume over although its copy is old."""
    plan = await takeovers.plan_takeover(client, volume=name)
    await takeovers.take_over(client, plan=plan, wait_s=None)


async def roll_back(client: Client, stack: str, to: int, tell: Tell, *, with_secrets: bool) -> None:
    """Begin to return a stack to a revision."""
    plan = await rollback.plan_rollback(client, stack, to, tell=tell)
    await rollback.roll_back(client, plan, with_secrets=with_secrets, wait_s=None, tell=tell)
