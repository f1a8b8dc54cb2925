"""Targets that could never be measured are refused, and only admins choose queries."""

import pytest
from attrs import evolve

from meshswarm.errors import Denied, Invalid
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.autoscale import Autoscale, Metric, Period, Target
from meshswarm.model.job import JobSpec
from meshswarm.model.resources import Resources
from meshswarm.model.stack import StackSpec
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import Batch, PutService, PutStack
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.view import View
from tests.support.builders import commit, service_spec
from tests.support.samples import sample

MEMORY = Target(metric=Metric.MEMORY, value=80)
COMMAND = Target(metric=Metric.COMMAND, value=1, command=("count",))
QUERY = Target(metric=Metric.PROMETHEUS, value=1, url="http://127.0.0.1:9090", query="up")
NIGHT = Period(cron="0 0 * * *", duration_s=60, min=0)


def web(target: Target, low: int = 1, schedule=(), **fields):
    setting = Autoscale(min=low, max=5, targets=(target,), schedule=schedule)
    return evolve(service_spec("shop_web", stack="shop", **fields), autoscale=setting)


@pytest.mark.parametrize(
    ("spec", "why"),
    [
        (web(MEMORY), "set `deploy.resources.reservations.memory`"),
        (web(COMMAND, 0), "cannot start the first one"),
        (web(COMMAND, schedule=(NIGHT,)), "cannot start the first one"),
        (web(evolve(COMMAND, command=())), "needs a command"),
        (web(evolve(QUERY, url="http://me:word@127.0.0.1")), "has a login"),
        (web(evolve(QUERY, url="127.0.0.1:9090")), "needs the URL"),
        (web(evolve(QUERY, url="http://127.0.0.1:99999")), "needs the URL"),
        (web(evolve(QUERY, url="http://127.0.0.1/other?")), "needs the URL"),
        (web(evolve(QUERY, query="x" * 5_000)), "needs a query"),
    ],
)
def test_a_target_that_could_never_be_measured_is_refused(spec, why):
    error = commit(View(), PutService(spec=spec)).outcome.error
    assert isinstance(error, Invalid)
    assert why in error.message


@pytest.mark.parametrize(
    "spec",
    [
        web(MEMORY, limits=Resources(memory_bytes=1 << 30)),
        web(COMMAND, schedule=(evolve(NIGHT, max=0),)),
        web(evolve(QUERY, url="https://[::1]:9090/select/0/prometheus/"), 0),
    ],
)
def test_other_targets_are_stored(spec):
    assert commit(View(), PutService(spec=spec)).outcome.error is None


@pytest.mark.parametrize(
    "command_of",
    [
        lambda spec: PutService(spec=spec),
        lambda spec: evolve(sample(PostService), spec=spec, back_to=0),
        lambda spec: Batch(commands=(PutStack(spec=StackSpec(name="shop", services=(spec,))),)),
        lambda spec: PutStack(
            spec=StackSpec(name="shop", services=(), jobs=(JobSpec(name=spec.name, service=spec),))
        ),
    ],
)
def test_the_role_deploy_may_keep_or_drop_a_query_but_not_choose_one(command_of):
    state = commit(View(), PutService(spec=web(QUERY))).view
    deploy = Access(role=AccessRole.DEPLOY)
    for target in (QUERY, evolve(QUERY, value=9), COMMAND):
        check_command(command_of(web(target)), "ci", deploy, state)
    for target, seen in (
        (QUERY, View()),
        (evolve(QUERY, query="other"), state),
        (evolve(QUERY, url="http://127.0.0.1:9091"), state),
    ):
        check_command(command_of(web(target)), "ops", Access(role=AccessRole.ADMIN), seen)
        with pytest.raises(Denied, match="target `prometheus` of shop_web"):
            check_command(command_of(web(target)), "ci", deploy, seen)
