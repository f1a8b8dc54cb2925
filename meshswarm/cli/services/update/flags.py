"""The options of `service update`, with their types and help. `flag_edits` has their effects.

The options are in the order of the help, in which edits are also made: removals come before
additions.
"""

from collections.abc import Mapping
from typing import Annotated, Any

import typer

lazy from meshswarm.actions.services.verbs import Edit
lazy from meshswarm.cli.services.update.flag_edits import EDITS


def _option(kind: Any, help_: str, metavar: str | None = None, *names: str, **more: Any) -> Any:
    shown = metavar or ("N" if kind in (int, float) else None)
    return Annotated[kind | None, typer.Option(*names, help=help_, metavar=shown, **more)]


def _update(name: str) -> tuple[str, str]:
    """Return the name of an option, and Docker's name for it."""
    return f"--{name}", f"--update-{name}"


def _texts(metavar: str, help_: str) -> Any:
    return _option(list[str], f"{help_}. Repeat the option for more.", metavar)


_TIME, _PAIR, _NAME = "DURATION", "NAME=VALUE", "NAME"


def _back(name: str) -> str:
    """Return the help of a setting of rollbacks that rollouts have too."""
    return f"Like --{name}, but for rollbacks."


OPTIONS: Mapping[str, Any] = {
    "image": _option(str, "Run this image.", "IMAGE"),
    "command": _option(
        str,
        "Run this command line. Words are split and quoted as in a shell.",
        "LINE",
        "--command",
        "--args",
    ),
    "entrypoint": _option(
        str,
        "Use this entrypoint. Words are split and quoted as in a shell. An empty text means none.",
        "LINE",
    ),
    "user": _option(str, "Run the tasks as this user.", "USER[:GROUP]"),
    "workdir": _option(str, "Run the tasks in this working directory.", "PATH"),
    "replicas": _option(int, "Run this number of tasks.", min=0),
    "env_rm": _texts(_NAME, "Remove an environment variable"),
    "env_add": _texts(_PAIR, "Set an environment variable"),
    "label_rm": _texts(_NAME, "Remove a label of the service"),
    "label_add": _texts(_PAIR, "Set a label of the service"),
    "container_label_rm": _texts(_NAME, "Remove a label of the containers"),
    "container_label_add": _texts(_PAIR, "Set a label of the containers"),
    "constraint_rm": _texts(
        "CONSTRAINT", "Remove a placement constraint, written as in `service inspect`"
    ),
    "constraint_add": _texts(
        "CONSTRAINT", "Add a placement constraint, such as `node.labels.disk==ssd`"
    ),
    "publish_rm": _texts(
        "PORT", "Stop publishing a port of the tasks, such as 80, 80/udp or 8080:80"
    ),
    "publish_add": _texts(
        "PORT",
        "Publish a port on every node, as `8080:80`, or only on the nodes of the tasks, as "
        "`published=8080,target=80,mode=host`",
    ),
    "endpoint_mode": _option(
        str,
        "Let the service's name lead to one virtual address (vip), or to its tasks (dnsrr).",
        "WORD",
    ),
    "mount_rm": _texts("TARGET", "Remove the mount at this path in the container"),
    "mount_add": _texts(
        "MOUNT", "Add a mount, such as `type=volume,source=data,target=/data,readonly`"
    ),
    "config_rm": _texts(_NAME, "Remove a config from the service"),
    "config_add": _texts(
        _NAME, "Add a config, as `web.conf` or `source=web.conf,target=/etc/web,mode=0444`"
    ),
    "secret_rm": _texts(_NAME, "Remove a secret from the service"),
    "secret_add": _texts(
        _NAME, "Add a secret, as `key` or `source=key,target=tls.key,uid=0,mode=0400`"
    ),
    "network_rm": _texts(_NAME, "Disconnect the tasks from a network"),
    "network_add": _texts(
        _NAME, "Connect the tasks to a network, as `shop_back` or `name=shop_back,alias=db`"
    ),
    "generic_resource_rm": _texts("KIND", "Stop reserving devices of this kind"),
    "generic_resource_add": _texts(
        "KIND=NUMBER", "Reserve this number of devices for each task, such as `gpu=1`"
    ),
    "placement_pref_rm": _texts(
        "PREFERENCE", "Stop spreading tasks over a node label, such as `spread=node.labels.zone`"
    ),
    "placement_pref_add": _texts(
        "PREFERENCE", "Spread tasks over a node label, such as `spread=node.labels.zone`"
    ),
    "max_skew": _option(
        int,
        "Let values of the first preferred label differ by at most this number of tasks. 0 means "
        "no limit.",
        min=0,
    ),
    "replicas_max_per_node": _option(
        int, "Run at most this number of tasks on one node. 0 means no limit.", min=0
    ),
    "platform": _option(
        str,
        "Run only on nodes of this platform, such as linux/arm64. An empty text means any.",
        "OS/ARCH",
    ),
    "no_healthcheck": Annotated[
        bool | None,
        typer.Option("--no-healthcheck", help="Disable health checks, also that of the image."),
    ],
    "health_cmd": _option(
        str,
        "Check health with this shell command: exit code 0 means healthy. An empty text means "
        "the check of the image.",
        "LINE",
    ),
    "health_interval": _option(str, "Check health at this interval, such as 30s.", _TIME),
    "health_timeout": _option(str, "Count a health check as failed after this time.", _TIME),
    "health_retries": _option(
        int, "Treat a task as unhealthy after this number of failed checks in a row.", min=0
    ),
    "health_start_period": _option(
        str, "Ignore failed checks for this time after a task has started.", _TIME
    ),
    "health_start_interval": _option(
        str, "Check health at this interval during the start period.", _TIME
    ),
    "limit_cpu": _option(
        str,
        "Let each task use at most this number of processors, such as 0.5. 0 means no limit.",
        "CPUS",
    ),
    "limit_memory": _option(
        str,
        "Let each task use at most this amount of memory, such as 256M. 0 means no limit.",
        "BYTES",
    ),
    "limit_pids": _option(
        int, "Let each task have at most this number of processes. 0 means no limit.", min=0
    ),
    "reserve_cpu": _option(str, "Reserve this number of processors for each task.", "CPUS"),
    "reserve_memory": _option(str, "Reserve this amount of memory for each task.", "BYTES"),
    "restart_condition": _option(
        str,
        "Restart ended tasks always (any), after failures (on-failure), or never (none).",
        "WORD",
    ),
    "restart_delay": _option(
        str,
        "Wait for this time before the second restart. Each further restart doubles the time.",
        _TIME,
    ),
    "restart_max_attempts": _option(
        int, "Restart a task at most this number of times. 0 means no limit.", min=0
    ),
    "restart_window": _option(
        str, "Count only the restarts within this time. 0s means all.", _TIME
    ),
    "stop_grace_period": _option(
        str, "Kill a task that has not ended this long after the stop signal.", _TIME
    ),
    "stop_signal": _option(str, "Stop tasks with this signal, such as SIGINT.", "SIGNAL"),
    "priority": _option(
        int,
        "Set the priority. On full nodes, tasks of a higher priority replace those of a lower one.",
    ),
    "max_unavailable": _option(
        str,
        "Let at most this number or share of the tasks be missing while tasks move, such as 2 or "
        "25%. An empty text means no limit.",
        "N",
    ),
    "max_concurrent": _option(
        int, "Run at most this number of a job's tasks at the same time. 0 means all.", min=0
    ),
    "parallelism": _option(
        int,
        "Replace this number of tasks at the same time. 0 means all.",
        None,
        *_update("parallelism"),
        min=0,
    ),
    "delay": _option(
        str, "Wait for this time between two replacements, such as 10s.", _TIME, *_update("delay")
    ),
    "order": _option(
        str,
        "Stop the old task first (stop-first), or start the new one first (start-first).",
        "WORD",
        *_update("order"),
    ),
    "failure_action": _option(
        str,
        "After too many failures: pause, continue or rollback.",
        "WORD",
        *_update("failure-action"),
    ),
    "monitor": _option(
        str,
        "Watch each new task for failures for this time, such as 30s.",
        _TIME,
        *_update("monitor"),
    ),
    "max_failure_ratio": _option(
        float,
        "Accept failures in this share of the slots, from 0 to 1.",
        None,
        *_update("max-failure-ratio"),
        min=0,
        max=1,
    ),
    "step": Annotated[
        bool | None, typer.Option("--step/--no-step", help="Pause the rollout after each step.")
    ],
    "rollback_parallelism": _option(int, _back("parallelism"), min=0),
    "rollback_delay": _option(str, _back("delay"), _TIME),
    "rollback_order": _option(str, _back("order"), "WORD"),
    "rollback_failure_action": _option(
        str, "After too many failures of a rollback: pause or continue.", "WORD"
    ),
    "rollback_monitor": _option(str, _back("monitor"), _TIME),
    "rollback_max_failure_ratio": _option(float, _back("max-failure-ratio"), min=0, max=1),
}
"""The options by parameter name: `env_add` is `--env-add`.

An option that is not given changes nothing.
"""


def edits(given: Mapping[str, Any]) -> list[Edit]:
    """Return the edits for the given options, in the order of the table; raises usage errors."""
    checks = [name for name in given if name.startswith("health_") and given[name] is not None]
    if given.get("no_healthcheck") and checks:
        option = "--" + checks[0].replace("_", "-")
        raise typer.BadParameter(f"does not go with {option}", param_hint="--no-healthcheck")
    assert EDITS.keys() == OPTIONS.keys(), f"one edit an option: {EDITS.keys() ^ OPTIONS.keys()}"
    return [EDITS[name](given[name]) for name in OPTIONS if given.get(name) is not None]
