"""Plan a deploy: make a dry run, and predict where the leader would place the tasks."""

from attrs import frozen

from meshswarm.actions.checks.after import warn_of_names
from meshswarm.actions.events import Recorder, Tell, ignore
from meshswarm.actions.stacks.dry_run import Planned, dry_run
from meshswarm.actions.stacks.prepare import USUAL, Choices
from meshswarm.actions.stacks.stack_plan import StackPlan, plan_of
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.forecast.forecast import Forecast, Question, forecast_with_view
from meshswarm.pacing.wall_clock import now_ms


@frozen(kw_only=True)
class Plan:
    """The effects of a deploy on the cluster's present state."""

    changes: StackPlan
    forecast: Forecast | None
    """None if nothing would change."""
    dry_run: Planned
    warnings: tuple[str, ...]


async def plan(
    client: Client, loaded: Loaded, choices: Choices = USUAL, *, tell: Tell = ignore
) -> Plan:
    """Return the plan for this stack. Raises the error with which a deploy would be refused.

    The forecast takes processor time in the caller's thread, in a large cluster for seconds.
    """
    record = Recorder(tell)
    found = await dry_run(client, loaded, choices, tell=record)
    if found.refused is not None:
        raise found.refused
    by_name, foreseen, end = {}, None, found.before
    if found.changes:
        question = Question(commands=found.commands)
        foreseen, end = forecast_with_view(found.before, question, now_ms())
        by_name = {one.name: one for one in foreseen.services}
    warn_of_names(end, loaded.spec.name, tell=record)
    changes = plan_of(
        loaded.spec.name, found.before, found.after, found.effects, by_name, found.rebuilt
    )
    return Plan(changes=changes, forecast=foreseen, dry_run=found, warnings=record.result.warnings)
