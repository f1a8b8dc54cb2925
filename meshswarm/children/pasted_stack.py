"""`plan` and `deploy` for a Compose file that was pasted into the dashboard."""

from collections.abc import Iterator
from functools import partial
from typing import Any

from meshswarm.actions.child import Caller
from meshswarm.actions.events import Event, Progress, info, warn
from meshswarm.actions.stacks.deploy import deploy as deploy_stack
from meshswarm.actions.stacks.dry_run import plan as plan_stack
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.stack_plan import PlannedService
from meshswarm.actions.waiting.lines import Lines
from meshswarm.actions.waiting.wait import LINES_MAX
from meshswarm.children.forecasts import outcome
from meshswarm.compose.load import Loaded
from meshswarm.compose.pasted import UNNAMED, load_pasted
from meshswarm.errors import Invalid
from meshswarm.forecast.serving_chart import slot_rows
from meshswarm.formats.wording import count
from meshswarm.reports.wording import node_name
from meshswarm.store.view import View


def plan(options: Caller, order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield the plan: a row for each service of the stack, and the forecast of the change."""
    try:
        loaded = _loaded(order)
    except Invalid as error:
        if list(error.details) != [UNNAMED]:
            raise
        yield "unnamed", None
        return
    warn(options.on_notice, loaded.warnings)
    found = options.ask(lambda client: plan_stack(client, loaded, tell=options.on_notice))
    made, foreseen, states = found.changes, found.forecast, found.dry_run
    kept = [name for name, effect in states.effects if effect == "unchanged"]
    services = [*made.services, *(PlannedService(name=name, action="keep") for name in kept)]
    changed = {service.name for service in made.services}
    rows = [row for row in slot_rows(foreseen) if row.service in changed] if foreseen else []
    specs = (*loaded.spec.jobs, *(job.spec for job in states.before.jobs.values()))
    jobs = {job.name for job in specs} - {service.name for service in loaded.spec.services}
    yield (
        "plan",
        {
            "stack": made.stack,
            "services": [
                _row(service, states.before, service.name in jobs) for service in services
            ],
            "forecast": outcome(foreseen, rows) | {"untouched": 0} if foreseen else None,
        },
    )


def deploy(options: Caller, order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    """Deploy the stack and wait until it runs. It may remove only what the user has agreed to."""
    loaded, choices = _loaded(order), Choices(may_remove=order["removes"])
    yield "stack", loaded.spec.name
    lines = Lines(most=LINES_MAX)

    def tell(event: Event) -> None:
        for notice in (
            map(info, lines.after(event.slots)) if isinstance(event, Progress) else [event]
        ):
            options.on_notice(notice)

    options.ask(partial(deploy_stack, loaded=loaded, choices=choices, tell=tell))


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
        "nodes": sorted(
            {*placed, *filter(None, (node_name(before, task.node_id) for task in live))}
        ),
        "waits": [[task.slot, task.message] for task in planned.tasks if not task.node][:1],
    }
