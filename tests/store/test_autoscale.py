"""The steps of autoscaled services in the state."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Invalid
from meshswarm.model.autoscale import KEPT_STEPS, Autoscale, Step, StepReason
from meshswarm.model.service import Mode
from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import PutService, PutStack, RemoveService, ScaleService
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.topics.pools import StepReplicas
from meshswarm.store.view import View
from tests.support.builders import commit, service_spec

WEB = evolve(service_spec("shop_web", stack="shop"), autoscale=Autoscale(min=2, max=20))


def deployed(view: View, spec=WEB) -> View:
    return commit(view, PutStack(spec=StackSpec(name="shop", services=(spec,)))).view


def web(view: View):
    return view.find_service("shop_web")


def step(view: View, after: int) -> StepReplicas:
    service, number = web(view), scaling_of(view, web(view)).next_number
    taken = Step(
        number=number, at_ms=0, before=service.spec.replicas, after=after, reason=StepReason.LOAD
    )
    return StepReplicas(service_id=service.id, service_version=service.version, step=taken)


def test_a_step_sets_the_replicas_and_starts_the_window_and_is_never_taken_twice():
    first = deployed(View())
    second = commit(first, step(first, 5), at_ms=7_000).view
    row = scaling_of(second, web(second))
    assert (web(second).spec.replicas, web(second).revision, row.raised_at_ms) == (5, 1, 7_000)
    back = commit(second, step(second, 2)).view
    for view in (second, back):
        assert isinstance(commit(view, step(first, 5)).outcome.error, Conflict)


def test_only_the_latest_steps_are_kept():
    view = deployed(View())
    for after in range(3, 20):
        view = commit(view, step(view, after)).view
    assert [step.after for step in scaling_of(view, web(view)).steps] == [
        *range(20 - KEPT_STEPS, 20)
    ]


@pytest.mark.parametrize(("most", "replicas"), [(20, 9), (6, 6)])
def test_a_deploy_keeps_the_replicas_within_the_limits(most, replicas):
    view = deployed(View())
    view = commit(view, step(view, 9)).view
    view = deployed(view, evolve(WEB, autoscale=Autoscale(min=2, max=most)))
    assert (web(view).spec.replicas, web(view).revision) == (replicas, 1)


def test_a_change_by_a_user_is_a_step_that_starts_the_window():
    view = deployed(View())
    view = commit(view, ScaleService(service_id=web(view).id, replicas=7), at_ms=9_000).view
    row = scaling_of(view, web(view))
    assert (row.steps[-1].reason, row.raised_at_ms) == (StepReason.BY_HAND, 9_000)


def test_the_row_ends_with_autoscaling_and_with_the_service():
    view = deployed(View())
    view = commit(view, step(view, 9)).view
    assert not deployed(view, evolve(WEB, autoscale=None)).scalings
    assert not commit(view, RemoveService(service_id=web(view).id)).view.scalings


def test_only_replicated_services_are_autoscaled():
    refused = commit(View(), PutService(spec=evolve(WEB, mode=Mode.GLOBAL))).outcome
    assert isinstance(refused.error, Invalid)
