"""The attributes of deployment: `deploy`, health checks, probes and published ports."""

from meshswarm.compose.attributes import parse_text, value_types
from meshswarm.compose.attributes.notation import Rows, refused, under, yes
from meshswarm.compose.attributes.value_types import (
    choice,
    different,
    list_of,
    quoted,
    section,
    text,
    whole,
    written,
)
from meshswarm.compose.convert import health, placements, ports
from meshswarm.compose.diagnostics import NotRunnable
from meshswarm.model.network import EndpointMode
from meshswarm.model.rollout import FailureAction, UpdateOrder
from meshswarm.model.service import Mode, RestartCondition

# --- `healthcheck`, and the probes under `x-meshswarm` --------------------------------------------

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


# --- `deploy`: number of tasks, resources, restarts, placement and rollouts -----------------------

DEPLOY: Rows = (
    yes(
        "mode",
        choice({mode.value: mode for mode in Mode}, is_open=True),
        "replicated, or global (a task on every node that fits); with -job, tasks run to their end",
        empty_is_unset=True,
    ),
    yes(
        "replicas",
        whole(0, MAX_COUNT),
        "The number of tasks, or for a job the number of completions (1)",
    ),
    yes("labels", value_types.labels, "The labels of the service"),
    yes("resources", section, "The limits and reservations of resources"),
    yes("resources.limits", section, "What each task may use at most"),
    yes(
        "resources.limits.cpus",
        written(parse_text.cpus, number=True),
        "The number of processors: 0.5",
    ),
    yes(
        "resources.limits.memory",
        quoted(parse_text.memory),
        "The amount of memory: 512m",
    ),
    yes(
        "resources.limits.pids", whole(-1, MAX_COUNT), "The number of processes; 0 and -1: no limit"
    ),
    yes("resources.reservations", section, "What is reserved for each task"),
    yes(
        "resources.reservations.cpus",
        written(parse_text.cpus, number=True),
        "The number of processors: 0.5",
    ),
    yes(
        "resources.reservations.memory",
        quoted(parse_text.memory),
        "The amount of memory: 512m",
    ),
    yes(
        "resources.reservations.generic_resources",
        list_of(section),
        "Devices for each task alone, by kind and number",
    ),
    yes(
        "resources.reservations.generic_resources.*.discrete_resource_spec",
        section,
        "A kind of devices",
    ),
    *under(
        "resources.reservations.generic_resources.*.discrete_resource_spec",
        yes("kind", text, "The kind, as in the settings of nodes: gpu, ssd"),
        yes(
            "value",
            whole(1, placements.MAX_DEVICES, outside=NotRunnable, fraction=NotRunnable),
            "The number of devices (1)",
        ),
    ),
    *refused(
        "resources.reservations.generic_resources.*.named_resource_spec",
        "devices are reserved by number, with `discrete_resource_spec`",
        is_in_compose=False,
    ),
    yes(
        "resources.reservations.devices",
        list_of(section),
        "Devices such as GPUs, for each task alone",
    ),
    *under(
        "resources.reservations.devices.*",
        yes("capabilities", different(text), "[gpu]; the first is the kind in the node's settings"),
        yes("count", placements.device_count, "The number of devices, or all (default)"),
        yes("device_ids", different(text), "The ids of the devices, instead of `count`"),
        yes("driver", text, "The name of the driver in the engine: nvidia"),
        yes("options", value_types.labels, "The options of the driver"),
    ),
    *refused(
        "resources.reservations.pids",
        "processes can only be limited, not reserved",
        is_in_compose=False,
    ),
    yes("restart_policy", section, "When an ended task is replaced"),
    yes(
        "restart_policy.condition",
        choice(
            {condition.value: condition for condition in RestartCondition}
            | dict.fromkeys(("always", "unless-stopped"), RestartCondition.ANY),
            is_open=True,
        ),
        "any (default), on-failure or none; always and unless-stopped mean any",
        empty_is_unset=True,
    ),
    yes(
        "restart_policy.delay",
        value_types.duration,
        "The time before the second restart, which doubles with each further one",
    ),
    yes(
        "restart_policy.max_attempts",
        whole(0, MAX_COUNT),
        "The number of restarts after which the task is given up; 0: no limit",
    ),
    yes(
        "restart_policy.window",
        value_types.duration,
        "The time in which restarts count as attempts (0: all)",
    ),
    yes("placement", section, "Where tasks may run"),
    yes(
        "placement.constraints", list_of(written(parse_text.constraint)), "node.labels.disk == ssd"
    ),
    yes(
        "placement.preferences", list_of(section), "The labels to spread tasks over, in this order"
    ),
    yes(
        "placement.preferences.*.spread",
        text,
        "node.labels.zone or node.id: spread tasks evenly over its values",
    ),
    yes(
        "placement.max_replicas_per_node",
        whole(0, MAX_COUNT),
        "The largest number of tasks on one node; 0: no limit",
    ),
    yes(
        "endpoint_mode",
        choice({mode.value: mode for mode in EndpointMode}, is_open=True),
        "vip (default): the name leads to one virtual address; dnsrr: to those of the tasks",
        empty_is_unset=True,
    ),
)

ROLLOUT: Rows = (
    yes(
        "parallelism",
        whole(0, MAX_COUNT),
        "How many tasks are replaced at the same time (1); 0: all",
    ),
    yes(
        "delay",
        value_types.duration,
        "The time between a healthy new task and the next replacement (0s)",
    ),
    yes(
        "monitor",
        value_types.duration,
        "The time in which the end of a new task counts as a failure (5s)",
    ),
    yes(
        "max_failure_ratio",
        written(parse_text.ratio, number=True),
        "The share of tasks that may fail (0)",
    ),
    yes(
        "order",
        choice({order.value: order for order in UpdateOrder}),
        "stop-first or start-first. By default a service with traffic and no data starts first",
    ),
)

UPDATE: Rows = (
    yes("update_config", section, "How tasks are replaced after a change"),
    *under("update_config", *ROLLOUT),
    yes(
        "update_config.failure_action",
        choice({action.value: action for action in FailureAction}, is_open=True),
        "After too many failures: pause (default), continue or rollback",
        empty_is_unset=True,
    ),
    yes("rollback_config", section, "How a failed change is rolled back"),
    *under("rollback_config", *ROLLOUT),
    yes(
        "rollback_config.failure_action",
        choice(
            {a.value: a for a in FailureAction if a is not FailureAction.ROLLBACK}, is_open=True
        ),
        "After too many failures: pause (default) or continue",
        empty_is_unset=True,
    ),
)

OWN_ROLLOUT: Rows = (
    yes("min_healthy", value_types.duration, "How long a new task must be healthy (2s)"),
    yes(
        "healthy_deadline",
        value_types.duration,
        "The time in which a new task must become healthy (5m)",
    ),
    yes(
        "progress_deadline",
        value_types.duration,
        "The time without progress after which the rollout has failed (10m)",
    ),
    yes("step", value_types.flag, "true: pause after each step until `meshswarm service resume`"),
)

OWN_STACK: Rows = (
    yes(
        "x-meshswarm.rollback_on_failure",
        value_types.flag,
        "Whether a failed deploy returns the whole stack to its last good revision (true)",
    ),
    yes(
        "x-meshswarm.rehearse",
        value_types.flag,
        "Whether releases first run on a copy of the data (only those that change a migration)",
    ),
)


# --- a published port in its long form ------------------------------------------------------------

PORT: Rows = (
    yes("target", whole(1, 65535), "The port of the container"),
    yes(
        "published",
        ports.published,
        "The port of the node; 0 (default): a free port",
        empty_is_unset=True,
    ),
    yes("protocol", choice(ports.PROTOCOLS, is_open=True), "tcp, udp or sctp", empty_is_unset=True),
    yes("host_ip", ports.host_ip, "The address of the node to listen on"),
    yes(
        "mode",
        ports.mode,
        "ingress (default): on every node; host: on the nodes of the tasks",
        empty_is_unset=True,
    ),
    yes("name", text, "The name of the port"),
    yes("app_protocol", text, "The protocol of the application: http"),
)
