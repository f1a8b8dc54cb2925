"""Map the buttons of `api.dashboard.verbs` to actions. The page shows their progress."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from meshswarm.actions import jobs
from meshswarm.actions.backups import failback, restoring, running
from meshswarm.actions.events import Tell
from meshswarm.actions.git import sources
from meshswarm.actions.nodes.availability import set_availability
from meshswarm.actions.services import verbs
from meshswarm.actions.stacks import rollback
from meshswarm.actions.standby import takeovers
from meshswarm.actions.volumes.survey import forget
from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.model.node import Availability
from meshswarm.reports.explain.outages import outage_of


async def restore(client: Client, name: str) -> None:
    """Begin to restore a service, unless its data has returned since the page was drawn."""
    view = await client.read()
    slot = view.held_volumes.get(name)
    outage = outage_of(view, view.find_service(slot.service if slot else name, to_act=True))
    if outage is None or outage.is_restoring:
        raise Conflict(f"{name} does not wait for you any more", hint=f"meshswarm why {name}")
    await restoring.begin(client, restoring.planned(view, name))


async def drill(client: Client) -> None:
    """Begin the drills of the newest backup."""
    await restoring.begin(client, restoring.planned_drills(await client.read(*restoring.TABLES)))


async def take_over(client: Client, name: str) -> None:
    """Let a standby take the volume over although its copy is old."""
    plan = await takeovers.plan_takeover(client, volume=name)
    await takeovers.take_over(client, plan=plan, wait_s=None)


async def fail_back(client: Client, name: str) -> None:
    """Begin the return to retained data, unless the primary is back since the page was drawn."""
    plan = await failback.plan_failback(client, volume=name)
    if not isinstance(plan, failback.PlannedRescue):
        raise Conflict(f"{name} does not wait for you any more", hint="meshswarm volume ls")
    await failback.fail_back(client, plan, wait_s=None)


async def roll_back(client: Client, stack: str, to: int, tell: Tell, *, with_secrets: bool) -> None:
    """Begin to return a stack to a revision."""
    plan = await rollback.plan_rollback(client, stack, to, tell=tell)
    await rollback.roll_back(client, plan, with_secrets=with_secrets, wait_s=None, tell=tell)


def actions_for(
    client: Client, fields: Mapping[str, str], tell: Tell
) -> dict[str, Callable[[], Awaitable[object]]]:
    """Return the action of each verb, for the checked fields of a request."""
    service, stack, job, source, node = (
        fields.get(key, "") for key in ("service", "stack", "job", "source", "node")
    )

    def begin(action: Callable[..., Awaitable[object]], *arguments: object) -> Awaitable[object]:
        return action(client, *arguments, wait_s=None, tell=tell)

    def go_back(*, with_secrets: bool) -> Awaitable[None]:
        return roll_back(client, stack, int(fields["to"]), tell, with_secrets=with_secrets)

    set_node = partial(begin, partial(set_availability, drain_s=0.0), [node])
    return {
        "service-scale": lambda: begin(verbs.scale, [(service, int(fields["replicas"]))]),
        "service-restart": lambda: begin(verbs.restart, [service]),
        "service-rollback": lambda: begin(verbs.rollback, service, int(fields["to"])),
        "service-pause": lambda: verbs.pause(client, service, tell=tell),
        "service-resume": lambda: begin(verbs.resume, service),
        "service-rm": lambda: begin(verbs.remove, [service]),
        "stack-rollback": lambda: go_back(with_secrets=False),
        "stack-rollback-secrets": lambda: go_back(with_secrets=True),
        "stack-rm": lambda: begin(verbs.remove_stacks, [stack]),
        "git-sync": lambda: begin(sources.sync_source, source, None),
        "git-pause": lambda: sources.pause_source(client, source, is_paused=True),
        "git-resume": lambda: sources.pause_source(client, source, is_paused=False),
        "job-run": lambda: begin(jobs.run, job),
        "job-pause": lambda: jobs.pause(client, job, is_paused=True),
        "job-resume": lambda: jobs.pause(client, job, is_paused=False),
        "job-cancel": lambda: begin(jobs.cancel, [job]),
        "node-drain": lambda: set_node(Availability.DRAIN),
        "node-pause": lambda: set_node(Availability.PAUSE),
        "node-activate": lambda: set_node(Availability.ACTIVE),
        "backup-run": lambda: running.run(client, detach=True, tell=tell),
        "backup-drill": lambda: drill(client),
        "backup-restore": lambda: restore(client, service),
        "volume-takeover": lambda: take_over(client, fields["volume"]),
        "volume-failback": lambda: fail_back(client, fields["volume"]),
        "volume-forget": lambda: forget(client, fields["volumes"].split(), [node], tell=tell),
    }
