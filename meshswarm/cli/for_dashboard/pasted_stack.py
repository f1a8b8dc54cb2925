"""`plan` and `deploy` for a Compose file that was pasted into the dashboard."""

from collections.abc import Iterator
from typing import Any

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.for_dashboard.forecasts import outcome
from meshswarm.cli.stacks.deploy import put_stack
from meshswarm.cli.stacks.plan import plan_and_forecast
from meshswarm.cli.stacks.project import removed_by
from meshswarm.cli.stacks.stack_plan import PlannedService
from meshswarm.cli.terminal.messages import count, say
from meshswarm.cli.terminal.options import WAIT_S, Options
from meshswarm.cli.terminal.rows import node_name
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.compose.pasted import load_pasted
from meshswarm.errors import Conflict
from meshswarm.forecast.serving_chart import slot_rows
from meshswarm.store.view import Table, View


def plan(options: Options, order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield the plan: a row for each service of the stack, and the forecast of the change."""
    loaded = _loaded(order)
    for warning in loaded.warnings:
        say(f"warning: {warning}")
    made, foreseen, states = ask(
        options, lambda client: plan_and_forecast(client, loaded, replace=False)
    )
    kept = [name for name, effect in states.effects if effect == "unchanged"]
    services = [*made.services, *(PlannedService(name=name, action="keep") for name in kept)]
    changed = {one.name for one in made.services}
    rows = [row for row in slot_rows(foreseen) if row.service in changed] if foreseen else []
    specs = (*loaded.spec.jobs, *(job.spec for job in states.before.jobs.values()))
    jobs = {job.name for job in specs} - {service.name for service in loaded.spec.services}
    yield (
        "plan",
        {
            "stack": made.stack,
            "services": [_row(one, states.before, one.name in jobs) for one in services],
            "forecast": outcome(foreseen, rows) | {"untouched": 0} if foreseen else None,
        },
    )


def deploy(options: Options, order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    """Deploy the stack and wait until it runs. It may remove only what the user has agreed to."""
    loaded = _loaded(order)

    async def put(client: Client) -> None:
        removed = removed_by(await client.read(Table.SERVICES, Table.JOBS, Table.RUNS), loaded.spec)
        if unseen := sorted(set(removed) - set(order["removes"])):
            raise Conflict(
                f"this deploy would also remove {', '.join(unseen)}, which the plan did not show",
                hint="nothing was changed; look at the plan again",
            )
        await put_stack(client, options, loaded, detach=False, timeout_s=WAIT_S)

    yield "stack", loaded.spec.name
    ask(options, put)


def _loaded(order: dict[str, Any]) -> Loaded:
    return load_pasted(order["file"].encode(), order["variables"].encode(), order["name"] or None)


def _row(planned: PlannedService, before: View, is_job: bool) -> dict[str, object]:
    """Return what happens to the service in words, and the nodes of its tasks."""
    present = before.service_named(planned.name)
    live = [task for task in before.tasks_of(present.id) if task.is_live] if present else []
    placed = [task.node for task in planned.tasks if task.node]
    what = [str(change).replace(" -> ", " → ") for change in planned.changes]
    if planned.action == "create" and planned.tasks:
        what.append(count(len(planned.tasks), "task"))
    elif planned.action in ("keep", "remove") and live:
        tasks = count(len(live), "task")
        what.append(f"stops {tasks}" if planned.action == "remove" else f"keeps {tasks}")
    if planned.replaced:
        what.append(planned.replacing)
    return {
        "name": planned.name,
        "action": planned.action,
        "is_job": is_job,
        "what": "; ".join(["a job", *what] if is_job else what),
        "nodes": sorted({*placed, *filter(None, (node_name(before, one.node_id) for one in live))}),
        "waits": [[task.slot, task.message] for task in planned.tasks if not task.node][:1],
    }
