"""The measures of a run as plain values, the promise that they must keep, and their table."""

import math
from collections.abc import Iterator, Mapping, Sequence

from attrs import field, frozen

OWN_START = "Compose: crashed"
"""The step that measures how long an app itself needs to start after a crash."""

SHARED_CORES = 2
"""An outage may exceed the verdict and the app's own start by this factor. Under Compose, one
server has the machine's cores, and after a cut two servers share them. The machine's speed also
changes between the two measurements."""

PAUSE_S = 5.0
"""A longer time without a successful visit is a pause, whatever has caused it."""


@frozen(kw_only=True)
class Promise:
    """What the cluster predicted just before a step: its verdict for a cut, or else `simulate`."""

    outage_s: float | None
    """The longest outage of a service, without the app's own start; None if one stays down."""
    loss_s: float | None = None
    """The greatest loss of a takeover; None without a takeover."""


@frozen(kw_only=True)
class Report:
    """What the cluster said after a step, and before anybody helped an app that stayed down."""

    exit_code: int | None = None
    """The exit code of the step's command; None if the step has none."""
    loss_s: float | None = None
    """The greatest loss of a takeover in `events`; None without a takeover."""
    problems: tuple[str, ...] = ()
    """The errors and warnings in `status` whose subject belongs to the app."""
    may_have_more: bool = False
    """Whether `status` could not list the problems."""


@frozen(kw_only=True)
class Writes:
    """What became of an app's confirmed writes in one step."""

    confirmed: int
    lost: int = 0
    """Synced writes of this or an earlier step that the app no longer has."""
    lost_s: float = 0.0
    """The time from the oldest of them to the step's event, or to the newest if that is later."""
    unsynced: int = 0
    """Further lost writes, which the app had confirmed without a sync."""
    without_file: int = 0
    """Uploads that the app newly lists without their file."""
    mails_lost: int | None = None
    """Texts of this step whose mail never came; None for an app without a worker."""


@frozen(kw_only=True)
class Measure:
    """One app in one step."""

    step: str
    app: str
    back_s: float | None
    """Seconds until the app worked again; None if it stayed down until somebody helped."""
    lines_added: int | None = None
    hit: tuple[str, ...] = ()
    """The services that ran on the host that was cut or drained."""
    failed: Mapping[str, int] | None = None
    """Failed requests by cause; None if no visitor came."""
    waited: int = 0
    """Requests that began before the replica that answered them. That shows even a short pause."""
    writes: Writes | None = None
    """None if the data was not checked, or could not be read."""
    promised: Promise | None = None
    reported: Report | None = None
    memory_bytes: Mapping[str, int] = field(factory=dict)
    """The memory of meshswarm on each host that is on."""
    notes: tuple[str, ...] = ()
    is_judged: bool = False
    """Whether the step can break the promise about a lost host."""
    is_planned: bool = False
    """Whether the step must cost no request and no write."""
    must_not_pause: bool = False
    """Whether such a step must not even keep requests waiting."""


def breaches(measures: Sequence[Measure]) -> list[str]:
    """Return a sentence for each way in which an app did not come through as promised."""
    starts_s = {
        measure.app: measure.back_s or 0 for measure in measures if measure.step == OWN_START
    }
    found: list[str] = []
    for measure in measures:
        if measure.is_judged or measure.is_planned:
            own = (
                _of_time(measure, starts_s.get(measure.app, 0))
                if measure.is_judged
                else _of_requests(measure)
            )
            found += (
                f"{measure.step}: {measure.app} {said}" for said in (*own, *_of_data(measure))
            )
    return found


def _of_requests(measure: Measure) -> Iterator[str]:
    if measure.back_s is None:
        yield "did not return by itself"
    if measure.failed:
        yield f"failed requests: {sum(measure.failed.values())}"
    if measure.must_not_pause and measure.waited:
        yield f"kept requests waiting for a new replica: {measure.waited}"
    if measure.must_not_pause and (measure.back_s or 0) > PAUSE_S:
        yield f"paused for {measure.back_s:.1f} s"
    if measure.writes and measure.writes.unsynced:
        yield f"lost unsynced writes: {measure.writes.unsynced}"
    if measure.writes and measure.writes.without_file:
        yield f"lists uploads without their file: {measure.writes.without_file}"
    if measure.reported and measure.reported.exit_code:
        yield f"got exit code {measure.reported.exit_code} from the command"


def _of_time(measure: Measure, start_s: float) -> Iterator[str]:
    outage_s = measure.promised.outage_s if measure.promised else math.inf
    if outage_s is None:
        yield "had no verdict that it survives"
    if measure.back_s is None:
        yield "did not return by itself"
    elif outage_s is not None and measure.back_s > SHARED_CORES * (outage_s + start_s):
        allowed = f"the verdict says {outage_s:.0f} s, and its own start takes {start_s:.1f} s"
        yield f"worked again after {measure.back_s:.1f} s; {allowed}"


def _of_data(measure: Measure) -> Iterator[str]:
    if measure.writes is None:
        yield "could not be read"
    elif measure.writes.lost:
        yield f"lost synced writes: {measure.writes.lost}, within {measure.writes.lost_s:.1f} s"


HEADINGS = (
    *("STEP", "APP", "LINES", "HIT", "WORKS AFTER", "WRITES", "LOST", "UNSYNCED", "NO FILE"),
    *("NO MAIL", "FAILED", "PROMISED", "REPORTED", "MEMORY MiB", "NOTE"),
)


def table(measures: Sequence[Measure]) -> str:
    """Return the table, with a line for each measure, and the numbered notes below it."""
    rows: list[Sequence[str]] = [HEADINGS]
    notes: list[str] = []
    for before, measure in zip((None, *measures), measures, strict=False):
        is_first = before is None or before.step != measure.step
        causes = ", ".join(f"{count} x {cause}" for cause, count in (measure.failed or {}).items())
        if said := "; ".join((*measure.notes, *([f"failed: {causes}"] if causes else []))):
            notes.append(f"[{len(notes) + 1}] {said}")
        memory = " ".join(f"{host} {size >> 20}" for host, size in measure.memory_bytes.items())
        step, memory = (measure.step, memory) if is_first else ("", "")
        rows.append((step, *_cells(measure), memory, f"[{len(notes)}]" if said else ""))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]
    return "\n".join([*lines, *([""] if notes else []), *notes])


def _cells(measure: Measure) -> tuple[str, ...]:
    return (
        measure.app,
        _count(measure.lines_added),
        ",".join(measure.hit) or "-",
        "DOWN" if measure.back_s is None else _seconds(measure.back_s),
        *_writes(measure.writes),
        _count(None if measure.failed is None else sum(measure.failed.values())),
        _promise(measure.promised) if measure.promised else "-",
        _report(measure.reported) if measure.reported else "-",
    )


def _writes(writes: Writes | None) -> tuple[str, ...]:
    if writes is None:
        return ("-",) * 5
    lost = f"{writes.lost} ({_seconds(writes.lost_s)})" if writes.lost else "0"
    others = (writes.unsynced, writes.without_file, writes.mails_lost)
    return str(writes.confirmed), lost, *map(_count, others)


def _promise(promise: Promise) -> str:
    outage = "down" if promise.outage_s is None else f"out {_seconds(promise.outage_s)}"
    return ", ".join((outage, *_loss(promise.loss_s)))


def _report(report: Report) -> str:
    code = [] if report.exit_code is None else [f"exit {report.exit_code}"]
    count = f"{len(report.problems)}{'+' if report.may_have_more else ''}"
    problems = f"{count} problem{'' if count == '1' else 's'}"
    return ", ".join((*code, *_loss(report.loss_s), problems))


def _loss(loss_s: float | None) -> list[str]:
    if loss_s is None:
        return []
    return ["loss unknown" if math.isinf(loss_s) else f"loss {_seconds(loss_s)}"]


def _seconds(seconds: float) -> str:
    return f"{seconds:.1f} s" if 0 < seconds < 10 else f"{seconds:.0f} s"


def _count(count: int | None) -> str:
    return "-" if count is None else str(count)
