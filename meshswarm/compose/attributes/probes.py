"""The attributes of health checks: `healthcheck`, and the probes under `x-meshswarm`."""

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.notation import Rows, under, yes
from meshswarm.compose.attributes.value_types import section, whole, written
from meshswarm.compose.convert import health
from meshswarm.compose.diagnostics import NotRunnable

MAX_COUNT = 1_000_000
"""The largest number of replicas, retries, attempts or processes."""

HEALTHCHECK: Rows = (
    yes(
        "test", value_types.command_or_line, "[CMD, ...], [CMD-SHELL, LINE], NONE, or a shell line"
    ),
    yes("interval", value_types.duration, "The time between two checks (30s)"),
    yes("timeout", value_types.duration, "The time that one check may take (30s)"),
    yes(
        "retries",
        whole(0, MAX_COUNT, fraction=NotRunnable),
        "The number of failures in a row after which a task is unhealthy (3)",
    ),
    yes(
        "start_period",
        value_types.duration,
        "The time after the start in which failures do not count (0s)",
    ),
    yes(
        "start_interval",
        value_types.duration,
        "The time between two checks in the start period (5s)",
    ),
    yes("disable", value_types.flag, "true: no health checks, not even that of the image"),
)

PROBE: Rows = (
    yes("http", section, "A GET request to the task"),
    yes("http.port", whole(1, 65535), "The port of the task, published or not"),
    yes("http.path", health.path, "The path and query (/)"),
    yes("http.headers", value_types.options, "Further headers"),
    yes(
        "http.status",
        written(health.status, number=True),
        "The healthy status codes: 200 or 200-299 (200-399)",
    ),
    yes("http.https", value_types.flag, "true: use TLS, and accept any certificate"),
    yes("tcp", section, "A TCP connection to the task"),
    yes("tcp.port", whole(1, 65535), "The port of the task, published or not"),
    yes(
        "command",
        value_types.command_or_line,
        "A command that runs beside the task: a list, a shell line, or as in `healthcheck.test`",
    ),
    yes("interval", value_types.duration, "The time between two checks (10s)"),
    yes("timeout", value_types.duration, "The time that one check may take (1s)"),
    yes(
        "failure_threshold",
        whole(1, MAX_COUNT),
        "The number of failures in a row after which the probe fails (3)",
    ),
    yes(
        "success_threshold",
        whole(1, MAX_COUNT),
        "The number of successes in a row after which the probe passes (1)",
    ),
    yes("initial_delay", value_types.duration, "The time before the first check (0s)"),
    yes(
        "start_period",
        value_types.duration,
        "The time after the start in which failures do not count (0s)",
    ),
    yes(
        "start_interval",
        value_types.duration,
        "The time between two checks in the start period (1s)",
    ),
)

PROBES: Rows = (
    yes(
        "startup",
        section,
        "Checks whether the task has started. Other probes wait for it, and a failing task is "
        "replaced",
    ),
    *under("startup", *PROBE),
    yes(
        "readiness",
        section,
        "Checks whether the task can take requests. A failing task is not ready, and keeps running",
    ),
    *under("readiness", *PROBE),
    yes("liveness", section, "Checks whether the task still works. A failing task is replaced"),
    *under("liveness", *PROBE),
)
