"""The reference of metrics: the table that `/metrics` is made of."""

from meshswarm.api.metrics.table import SECTIONS, Metric


def markdown() -> str:
    """Return a table for each section."""
    lines = ["## All metrics", "", "Names that end with `_total` are counters, the others gauges."]
    for title, metrics in SECTIONS.items():
        lines += ["", f"### {title}", "", "| Metric | Labels | Meaning |", "| --- | --- | --- |"]
        lines += map(_row, metrics)
    return "\n".join(lines)


def _row(metric: Metric) -> str:
    labels = ", ".join(f"`{label}`" for label in metric.labels) or "-"
    return f"| `{metric.name}` | {labels} | {metric.help} |"
