"""Choose what `meshswarm run` means: a service of this folder's file, or a deployed one."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import typer

from meshswarm.actions.events import warn
from meshswarm.actions.services import names, one_off
from meshswarm.actions.stacks.folder import find_folder
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load_with
from meshswarm.actions.stacks.selection import selected
from meshswarm.actions.task_selector import running_task
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Task
from meshswarm.store.view import Table, View

TABLES = (*names.TABLES, Table.TASKS, Table.NODES, Table.REVISIONS)


@asynccontextmanager
async def task_for_run(
    client: Client, target: str, request: PipeRequest, *, no_deps: bool, build: bool
) -> AsyncIterator[tuple[View, Task]]:
    """Yield the task to which the command's pipe goes."""
    view = await client.read(*TABLES)
    files: Sequence[Content] = ()
    if found := _in_folder(view, target):
        project, loaded = found
        own = selected(loaded.spec, [target], with_needed=False)
        choices = Choices(project=project, only=own, rebuild=build or None)
        spec, files = (
            await one_off.spec_in_folder(client, loaded, choices, say_notice),
            loaded.files,
        )
        needed = selected(loaded.spec, [target], with_needed=not no_deps) - own
        await one_off.start_needed(
            client, loaded, Choices(project=project, only=needed), say_notice
        )
        view = await client.read(*TABLES)
        task = await one_off.task_like(client, view, loaded, spec)
    else:
        name = names.full_name(view, target)
        if build:
            raise typer.BadParameter(
                "it needs a service of this folder's file", param_hint="--build"
            )
        task = _deployed(view, name)
        spec = view.find_service(task.service_name if task else name, to_act=True).spec
    if task is not None:
        yield view, task
        return
    async with one_off.own_task(client, spec, files, request, say_notice) as prepared:
        yield prepared


def _in_folder(view: View, target: str) -> tuple[Project, Loaded] | None:
    """Return the folder's project, if the target is the short name of one of its services."""
    is_full = target in view.service_ids or target.rpartition(".")[0] in view.service_ids
    if is_full or target in view.tasks or (folder := find_folder()) is None:
        return None
    try:
        project = find_project()
    except NotFound:  # the user has only named a stack
        return None
    folder.is_source(view)
    try:
        loaded = load_with(project, [target])
    except MeshswarmError as error:
        if (name := f"{folder.stack}_{target}") in view.service_ids:
            error.details += (f"`meshswarm run {name} COMMAND` uses the deployed version instead",)
        raise
    specs = (
        service for service in loaded.spec.services if service.task.runtime is RuntimeKind.DOCKER
    )
    if f"{folder.stack}_{target}" not in {spec.name for spec in specs}:
        return None
    warn(say_notice, loaded.warnings)
    return project, loaded


def _deployed(view: View, name: str) -> Task | None:
    """Return the task whose container `run` copies, or None if `run` needs its own task."""
    if name in view.job_ids:
        raise Conflict(f"{name} is a job, not a service", hint=f"meshswarm job run {name}")
    try:
        return running_task(view, name)
    except Conflict:
        service = view.service_named(name)
        if service is None or service.spec.task.runtime is not RuntimeKind.DOCKER:
            raise
    return None
