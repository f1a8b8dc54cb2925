"""`x-meshswarm.autoscale`."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.autoscale import Autoscale, Metric, Period, Target
from tests.compose.loading import in_service, loaded, service

WHOLE = """\
x-meshswarm:
  autoscale:
    min: 2
    max: 10
    scale_down_after: 1m
    target:
      cpu: 70%
      requests_per_s: 0.5
      latency_p95: 200ms
      prometheus: {url: "http://127.0.0.1:9090", query: sum(queue), per_replica: 30}
    schedule:
      - {cron: 0 8 * * 1-5, for: 10h, timezone: Europe/Paris, min: 4}
"""


def test_the_setting_is_read_and_a_service_starts_at_its_minimum():
    spec = service(WHOLE)
    assert spec.replicas == 2
    assert spec.autoscale == Autoscale(
        min=2,
        max=10,
        scale_down_after_s=60,
        targets=(
            Target(metric=Metric.CPU, value=70),
            Target(metric=Metric.REQUESTS, value=0.5),
            Target(metric=Metric.LATENCY, value=200),
            Target(
                metric=Metric.PROMETHEUS, value=30, url="http://127.0.0.1:9090", query="sum(queue)"
            ),
        ),
        schedule=(Period(cron="0 8 * * 1-5", timezone="Europe/Paris", duration_s=36_000, min=4),),
    )


@pytest.mark.parametrize(("low", "count"), [(1, 1), (0, 0)])
def test_an_idle_time_without_a_minimum_of_zero_gets_a_warning(low, count):
    text = WHOLE.replace("min: 2", f"min: {low}\n    idle_after: 1m")
    warnings = loaded(in_service(text)).warnings
    assert sum("has no effect without `min: 0`" in warning for warning in warnings) == count


@pytest.mark.parametrize(
    ("right", "wrong", "said"),
    [
        ("    max: 10\n", "", "needs `max`"),
        ("min: 2", "min: 11", "is 11, which is more than `max` (10)"),
        ("70%", "70", "must be a percentage"),
        ("0.5", "0", "must be a number greater than 0"),
        ("0.5", ".inf", "must be a number greater than 0"),
        ("1m", "0s", "must be longer than 0s"),
        ("cpu:", "cpus:", "did you mean `cpu`"),
        ("cpu:", "memory:", "set `deploy.resources.reservations.memory`"),
        ("http://", "", "needs the URL of a server"),
        ("query: sum(queue), ", "", "needs `query`"),
        ("for: 10h, ", "", "needs `for`"),
        (", min: 4", "", "needs `min` or `max`"),
        ("Paris", "Parks", "there is no time zone"),
        ("x-meshswarm:", "deploy: {mode: global}\nx-meshswarm:", "is for replicated services"),
        (WHOLE, "x-meshswarm: {autoscale: {max: 3}}", "needs a `target`"),
    ],
)
def test_a_wrong_setting_is_a_fault_of_the_file(right, wrong, said):
    with pytest.raises(Invalid) as caught:
        service(WHOLE.replace(right, wrong))
    assert said in " ".join((caught.value.message, *caught.value.details))
