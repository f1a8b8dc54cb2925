"""Warn before a deploy takes the capacity that other services or their standbys need."""

from attrs import evolve

from meshswarm.actions.checks.after import warn_of_displaced, warn_of_full_standbys
from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.events import Tell
from meshswarm.client import Client
from meshswarm.ids import Index
from meshswarm.model.stack import StackSpec
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.standby import takes_capacity
from meshswarm.store.view import View
lazy from meshswarm.forecast.forecast import Question, forecast_with_view

MOST_REPLICAS = 1_000
"""In a larger cluster the forecast takes seconds, so only `plan` makes it."""


async def warn_of_crowding(client: Client, before: View, stack: StackSpec, tell: Tell) -> None:
    """Warn of the tasks that the stack will preempt, and of the standbys that it will fill."""
    if not _may_crowd(before, stack):
        return
    view, put = await client.read(), PutStack(spec=stack)
    trial = apply_command(evolve(view, index=Index(view.index + 1)), put)
    if trial.outcome.error is None:  # otherwise the deploy reports the refusal
        _, foreseen = forecast_with_view(view, Question(commands=(put,)), now_ms())
        warn_of_displaced(view, foreseen, tell=tell)
        warn_of_full_standbys(view, foreseen, tell=tell)


def _may_crowd(view: View, stack: StackSpec) -> bool:
    """Return whether tasks with needs will start in a small cluster with standbys or priorities."""
    started = effect_of(view, stack.services, stack.name).started
    specs = {
        x.name: x for x in (*(service.spec for service in view.services.values()), *stack.services)
    }
    has_ranks = len({spec.priority for spec in specs.values()}) > 1
    is_small = sum(spec.replicas for spec in specs.values()) <= MOST_REPLICAS
    has_needs = any(takes_capacity(spec.task) for spec in started)
    return has_needs and is_small and (has_ranks or bool(view.volume_sets))
