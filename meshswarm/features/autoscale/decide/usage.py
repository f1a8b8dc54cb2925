"""Turn the usage of tasks into the percentages that targets for cpu and memory are about."""

from collections.abc import Mapping, Sequence
from statistics import fmean

from attrs import evolve

from meshswarm.model.autoscale import Reading
from meshswarm.model.service import TaskSpec
from meshswarm.model.task_load import Usage

Sample = Mapping[str, Usage]
"""The usage of a service's serving tasks at one look, by task id."""

KEPT_SAMPLES = 3
"""The use of processors is the mean since the oldest of this many samples."""

CORE_NANO_CPUS = 1_000_000_000

SATURATED = 0.95
"""A task that uses this share of its limit can do no more. Without a limit, the same is assumed of
a task that is this close to exactly one core: it probably has a single thread."""


def cpu_reading(specs: Mapping[str, TaskSpec], samples: Sequence[Sample], why: str) -> Reading:
    """Return the mean percentage of the reservation, else of the limit, else of one core.

    `specs` has the serving tasks, and `samples` ends with the present one. `why` says why tasks are
    missing from it, if that is known. All tasks are measured over the same time: otherwise, load
    that has moved from an old task to a new one would count twice.
    """
    *earlier, present = samples
    same_tasks = (sample for sample in earlier if sample.keys() == present.keys())
    first = next(same_tasks, earlier[-1] if earlier else {})
    percents, shares = [], []
    for task_id in specs.keys() & present.keys() & first.keys():
        spec, before, now = specs[task_id], first[task_id], present[task_id]
        # A counter falls if a process has left the task. Its use is then unknown, not low.
        if now.at_ns > before.at_ns and now.cpu_ns >= before.cpu_ns:
            cores = (now.cpu_ns - before.cpu_ns) / (now.at_ns - before.at_ns)
            full = spec.reservations.nano_cpus or spec.limits.nano_cpus or CORE_NANO_CPUS
            percents.append(100 * cores * CORE_NANO_CPUS / full)
            share = cores * CORE_NANO_CPUS / (spec.limits.nano_cpus or CORE_NANO_CPUS)
            shares.append(share if spec.limits.nano_cpus else min(share, 2 - share))
    reading = _reading(percents, len(specs), why or "a task needs two measurements")
    return evolve(reading, is_saturated=bool(shares) and fmean(shares) >= SATURATED)


def memory_reading(specs: Mapping[str, TaskSpec], present: Sample, why: str) -> Reading:
    """Return the mean percentage of the reservation, else of the limit. See `cpu_reading`."""
    percents = []
    for task_id, spec in specs.items():
        full = spec.reservations.memory_bytes or spec.limits.memory_bytes
        if not full:  # the task has an earlier revision, or the service was rolled back
            why = "a task has no reservation or limit of memory"
        elif task_id in present:
            percents.append(100 * present[task_id].memory_bytes / full)
    return _reading(percents, len(specs), why or "a node could not measure its task")


def _reading(percents: Sequence[float], serving: int, why: str) -> Reading:
    if not percents:
        return Reading(missing=why if serving else "no task serves")
    lacking = serving - len(percents)
    missing = f"{lacking} of {serving} tasks are not measured: {why}" if lacking else ""
    return Reading(value=fmean(percents), tasks=len(percents), missing=missing)
