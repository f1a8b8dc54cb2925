"""Derive the specs of the containers that run before a task starts (`pre_start`). Pure
functions."""

from collections.abc import Mapping
from typing import Any

from attrs import evolve

from meshswarm.agent.runtimes.docker.containers.options import HOOKS, PRE_START
from meshswarm.model.service import TaskSpec
from meshswarm.store.assignments import Assignment

Step = Mapping[str, Any]

FIRST_SLOT = 1
"""The slot whose task runs the steps that run only once for the whole service."""


def steps_of(assignment: Assignment) -> list[Step]:
    """Return the steps that run before this task, in order."""
    steps: list[Step] = assignment.spec.options.get(PRE_START, [])
    is_first = assignment.task.slot == FIRST_SLOT
    return [step for step in steps if is_first or step.get("per_replica")]


def spec_of(task: TaskSpec, step: Step) -> TaskSpec:
    """Return the task's spec, changed for this step: without ports, health check, volumes and
    files.

    The step's container takes volumes and files from the task's own container.
    """
    variables = {**task.environment, **step.get("environment", {})}
    options = {name: value for name, value in task.options.items() if name not in HOOKS}
    if "privileged" in step:
        options["privileged"] = step["privileged"]
    said: dict[str, Any] = {
        key: tuple(step[key]) for key in ("command", "entrypoint") if key in step
    }
    said |= {key: step[key] for key in ("image", "user", "working_dir") if key in step}
    return evolve(
        task,
        environment={name: text for name, text in variables.items() if text is not None},
        options=options,
        ports=(),
        exposed=(),
        mounts=(),
        files=(),
        healthcheck=None,
        healthcheck_disabled=True,
        **said,
    )


def in_words(step: Step) -> str:
    """Return the step's name for messages."""
    command = " ".join(step.get("command") or step.get("entrypoint") or ())
    return f"`{command or step.get('image', '')}`"[:100]
