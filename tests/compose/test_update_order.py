"""A service that names no order starts first if it gets traffic and can safely run twice."""

import pytest

from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.update_order import in_effect
from tests.support.one_host import stack_of

PORT = "ports: ['8080:80']"
FIRST, LAST = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST


@pytest.mark.parametrize(
    ("keys", "order"),
    [
        (PORT, FIRST),
        ("x-meshswarm: {http: {host: shop.example.org}}", FIRST),
        (f"{PORT}, volumes: ['/srv/web:/www:ro'], tmpfs: /tmp", FIRST),
        (f"{PORT}, deploy: {{update_config: {{parallelism: 2}}}}", FIRST),
        ("user: nobody", LAST),
        (f"{PORT}, deploy: {{update_config: {{order: stop-first}}}}", LAST),
        (f"{PORT}, volumes: ['/srv/web:/www']", LAST),
        (f"{PORT}, volumes: ['/cache']", LAST),
        (f"{PORT}, x-meshswarm: {{stop_after: 30s}}", LAST),
        ("ports: [{target: 80, published: 8080, mode: host}]", LAST),
    ],
)
def test_the_order_of_updates_and_rollbacks(keys, order):
    [spec] = stack_of(web=keys).services
    assert [in_effect(spec, update).order for update in (spec.update, spec.rollback)] == [
        order,
        order,
    ]
