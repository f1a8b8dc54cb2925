"""Draw the points of a week, with marks for releases and takeovers."""

from collections.abc import Callable, Sequence

from attrs import frozen

from meshswarm.formats.wording import size, span
from meshswarm.model.vitals import STEP_MS, Point
from meshswarm.reports.wording import instant

LEAST_SPAN_MS = 3_600_000

_CURVES: tuple[tuple[str, str, float, Callable[[float], str]], ...] = (
    ("Processor", "cores", 0.25, lambda cores: f"{max(cores, 0.01):.2f} cores"),
    ("Memory", "memory_bytes", 1.0, lambda used: size(round(used))),
    ("Requests", "requests", 1.0, lambda rate: f"{rate:,.2f}/s"),
    ("Errors", "errors", 1.0, lambda rate: f"{rate:,.2f}/s"),
)
"""The title of each curve, its field, the least value that its height stands for, and its unit."""


@frozen(kw_only=True)
class Week:
    """Curves in squares of 100 units, on a common axis of time."""

    span: str
    curves: Sequence[tuple[str, str, str]]
    """The title, the peak in words, and the SVG path of each curve."""
    marks: Sequence[tuple[str, float, str]]
    """The kind, the place and the time of each mark."""


def week_of(points: Sequence[Point]) -> Week:
    """Return the curves of these points. A line breaks where points are missing."""
    end_ms = points[-1].at_ms + STEP_MS
    span_ms = max(LEAST_SPAN_MS, end_ms - points[0].at_ms)
    width = 100 * STEP_MS / span_ms
    placed = [(100 - 100 * (end_ms - point.at_ms) / span_ms, point) for point in points]
    curves = []
    for title, name, least, shown in _CURVES[: 4 if any(x.requests for x in points) else 2]:
        known = {x.at_ms: getattr(x, name) for x in points if getattr(x, name) is not None}
        if not known:
            continue
        peak = max(known.values())
        top = max(least, *(point.requests if name == "errors" else peak for point in points))
        steps = (
            f"{'L' if point.at_ms - STEP_MS in known else 'M'}{left:.2f} "
            f"{100 - 90 * known[point.at_ms] / top:.0f}h{width:.2f}"
            for left, point in placed
            if point.at_ms in known
        )
        curves.append((title, shown(peak), "".join(steps)))
    marks = [
        (kind, round(left + width / 2, 2), f"within {span(STEP_MS)} after {instant(point.at_ms)}")
        for left, point in placed
        for kind, has in (("release", point.has_release), ("takeover", point.has_takeover))
        if has
    ]
    return Week(span=span(span_ms), curves=curves, marks=marks)
