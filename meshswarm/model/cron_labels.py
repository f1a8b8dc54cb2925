"""Read the labels of swarm-cronjob, with which users of Swarm run a service on a schedule."""

import re

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.formats import cron
from meshswarm.model.job import Concurrency, JobSpec, MissedFires, Schedule
from meshswarm.model.service import Mode, RestartCondition, ServiceSpec

PREFIX = "swarm.cronjob."

_TRUE = ("1", "t", "true")
_FALSE = ("0", "f", "false")

_WORDS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_EVERY = re.compile(r"@every (?:([0-9]{1,6})h)?(?:([0-9]{1,6})m)?(?:([0-9]{1,6})s)?")


def is_cron_job(spec: ServiceSpec) -> bool:
    """Return whether the service's labels ask for a schedule."""
    return spec.labels.get(f"{PREFIX}enable", "").lower() in _TRUE


def cron_job_of(spec: ServiceSpec) -> JobSpec:
    """Return the job that the labels describe. Raises `Invalid`.

    The result is the same on every host, so the time zone is not checked: see `checked_cron_job`.
    """
    skips = spec.labels.get(f"{PREFIX}skip-running", "false").lower()
    if skips not in _TRUE + _FALSE:
        raise Invalid(f"{PREFIX}skip-running must be true or false")
    replicas = spec.labels.get(f"{PREFIX}replicas", "1")
    if not re.fullmatch(r"[1-9][0-9]{0,4}", replicas):
        raise Invalid(f"{PREFIX}replicas must be a number from 1 to 99999")
    expression, timezone = _schedule(spec.labels.get(f"{PREFIX}schedule", ""))
    restart = spec.task.restart
    if restart.condition is RestartCondition.ANY:
        restart = evolve(restart, condition=RestartCondition.NONE)
    run = evolve(
        spec,
        mode=Mode.GLOBAL_JOB if spec.mode.is_global else Mode.REPLICATED_JOB,
        replicas=1 if spec.mode.is_global else int(replicas),
        labels={key: value for key, value in spec.labels.items() if not key.startswith(PREFIX)},
        task=evolve(spec.task, restart=restart),
    )
    schedule = Schedule(
        cron=expression,
        timezone=timezone,
        concurrency=Concurrency.FORBID if skips in _TRUE else Concurrency.REPLACE,
        missed_fires=MissedFires.SKIP,
    )
    return JobSpec(name=spec.name, stack=spec.stack, service=run, schedule=schedule)


def checked_cron_job(spec: ServiceSpec) -> JobSpec:
    """Return the job if its schedule fires some day, in a known time zone. Raises `Invalid`."""
    job = cron_job_of(spec)
    assert job.schedule is not None
    try:
        cron.check(job.schedule.cron, job.schedule.timezone)
    except cron.BadSchedule as error:
        raise Invalid(f"{PREFIX}schedule: {error}") from None
    return job


def _schedule(text: str) -> tuple[str, str]:
    """Return five fields and the time zone, for an expression of the library robfig/cron."""
    fields, timezone = text.split(), "UTC"
    if fields and fields[0].startswith(("TZ=", "CRON_TZ=")):
        timezone = fields.pop(0).partition("=")[2]
    if not fields or len(text) > 1_000:
        raise Invalid(f"{PREFIX}schedule must be a cron expression, such as `0 3 * * *`")
    if fields[0] == "@every":
        return _every(" ".join(fields)), timezone
    if len(fields) == 6 and not fields.pop(0).isdecimal():
        raise Invalid(f"{PREFIX}schedule: a job runs once a minute at most; write 0 for seconds")
    expression = " ".join("*" if field == "?" else field for field in fields)
    return _WORDS.get(expression, expression), timezone


def _every(text: str) -> str:
    match = _EVERY.fullmatch(text)
    hours, minutes, seconds = (int(group or 0) for group in match.groups()) if match else (0, 0, 0)
    minutes, seconds = divmod(3_600 * hours + 60 * minutes + seconds, 60)
    if minutes and not seconds:
        if minutes < 60 and 60 % minutes == 0:
            return f"*/{minutes} * * * *"
        if minutes % 60 == 0 and 1_440 % minutes == 0:
            return _WORDS["@daily"] if minutes == 1_440 else f"0 */{minutes // 60} * * *"
    raise Invalid(
        f"{PREFIX}schedule: `{text:.80}` needs minutes that divide an hour, or hours that divide a "
        "day; or write a cron expression"
    )
