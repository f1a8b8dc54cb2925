"""Define a row of the table of metrics, and write such rows in Prometheus' text format."""

from collections.abc import Callable, Iterable, Iterator, Sequence

from attrs import frozen
from prometheus_client import generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric as Family

from meshswarm.api.metrics.facts import Facts

PREFIX = "meshswarm_"

Samples = Iterable[tuple[Sequence[str], float | None]]
"""The values of the labels, and the number, for each series. None leaves the series out."""


@frozen
class Metric:
    """One metric. It is a counter if its name ends with `_total`, and else a gauge."""

    short_name: str
    help: str
    labels: tuple[str, ...]
    samples: Callable[[Facts], Samples]

    @property
    def name(self) -> str:
        """Return the name in Prometheus."""
        return PREFIX + self.short_name

    @property
    def is_counter(self) -> bool:
        """Return whether the value only grows."""
        return self.short_name.endswith("_total")


@frozen
class Each[T]:
    """Makes metrics that have one series for each object of a kind."""

    labels: tuple[str, ...]
    objects: Callable[[Facts], Iterable[T]]
    identify: Callable[[T], Sequence[str]]
    """Returns the values of `labels`."""

    def __call__(self, name: str, text: str, value: Callable[[T], float | None]) -> Metric:
        """Return the metric with this value for each object."""

        def samples(facts: Facts) -> Samples:
            return ((self.identify(subject), value(subject)) for subject in self.objects(facts))

        return Metric(name, text, self.labels, samples)

    def info(self, name: str, text: str, **more: Callable[[T], str]) -> Metric:
        """Return the metric with the value 1 and these further labels for each object."""

        def samples(facts: Facts) -> Samples:
            for subject in self.objects(facts):
                yield (*self.identify(subject), *(label(subject) for label in more.values())), 1

        return Metric(name, text, (*self.labels, *more), samples)


class _Collector:
    def __init__(self, metrics: Iterable[Metric], facts: Facts) -> None:
        self._metrics, self._facts = metrics, facts

    def collect(self) -> Iterator[Family]:
        for metric in self._metrics:
            kind = CounterMetricFamily if metric.is_counter else GaugeMetricFamily
            family = kind(metric.name, metric.help, labels=metric.labels)
            for labels, value in metric.samples(self._facts):
                if value is not None:
                    family.add_metric(labels, float(value))
            yield family


def exposition(metrics: Iterable[Metric], facts: Facts) -> bytes:
    """Return the metrics as text. For a large cluster this takes too long for the event loop."""
    return generate_latest(_Collector(metrics, facts))
