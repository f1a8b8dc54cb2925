"""Find or create the task in which `run` carries out a command.

If a running task has the wanted spec, its node copies the container. Otherwise the command gets a
service of its own, so it is placed, connected and fenced like any task. The stack stays as it is.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from itertools import count

from attrs import evolve

from meshswarm.actions.checks.colocation import groups_with
from meshswarm.actions.events import Tell, ignore, info
from meshswarm.actions.files import put, with_templates
from meshswarm.actions.folders.sending import send_edits
from meshswarm.actions.host_paths import locate, stopped_project
from meshswarm.actions.registries.deploying import resolved_stack
from meshswarm.actions.services import stopping
from meshswarm.actions.stacks.changes import completed, with_kept_replicas
from meshswarm.actions.stacks.contents import has_contents
from meshswarm.actions.stacks.deploy import deploy, with_images
from meshswarm.actions.stacks.folder_sending import check_folders, with_contents
from meshswarm.actions.stacks.kept_variables import with_kept_variables
from meshswarm.actions.stacks.prepare import Choices, folder_edits, state_for
from meshswarm.actions.stacks.selection import builds_for, part_of
from meshswarm.actions.task_selector import running_task
from meshswarm.actions.waiting.wait import TABLES, WAIT_S, latest_of, views
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.compose.load import Loaded
from meshswarm.control.colocation.groups import tasks_named
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.control.volumes.host_volumes import data_for
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import OF_ONE_OFF, FileKind
from meshswarm.model.given_names import has_given_name
from meshswarm.model.host_data import SHARED_PATHS, SPECIAL_FILES
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.placement import Placement
from meshswarm.model.probe import Probes
from meshswarm.model.resolve import Resolve
from meshswarm.model.resources import Resources
from meshswarm.model.service import (
    Comparison,
    Constraint,
    Mode,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpec,
)
from meshswarm.model.task import Task, TaskState
from meshswarm.store.commands import PutService, RemoveConfig, RemoveSecret, RemoveService
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.view import Table, View

NO_NODE_S = 15.0
"""How long the command's task may wait for a node, such as during a takeover of its volume."""

_OF_SERVICE = ("hostname", "mac_address", "pre_start", "post_start", "pre_stop")
"""The options that belong to the service's own tasks."""


async def start_needed(client: Client, loaded: Loaded, choices: Choices, tell: Tell) -> None:
    """Start the services in `choices.only` that are stopped or not deployed. Replace no task."""
    view = await client.read(Table.SERVICES)
    present = filter(None, map(view.service_named, choices.only))
    missing = set(choices.only) - view.service_ids.keys()
    stopped = [service.spec.name for service in present if is_stopped(service.spec)]
    if stopped and missing:  # each kind may wait for the other
        await stopping.start(client, stopped, wait_s=None, tell=tell)
    if missing:
        await deploy(client, loaded, evolve(choices, only=missing), tell=tell)
    if stopped:
        await stopping.start(client, stopped, tell=tell)


async def spec_in_folder(
    client: Client, loaded: Loaded, choices: Choices, tell: Tell
) -> ServiceSpec:
    """Return the only service of `choices.only` as `up` would deploy it, with its newest build.

    A registry's image keeps its deployed digest, so a newer version cannot convert the data.
    """
    view = await state_for(client, loaded)
    if preview_named(view, loaded.spec.name):
        raise Conflict(
            f"stack {loaded.spec.name} is a preview, so `run` does not send this folder to it",
            hint=f"use the deployed version: meshswarm run {min(choices.only)} COMMAND",
        )
    await stopped_project(client, view, loaded.spec, tell)  # refuses a second writer
    built = await with_images(client, loaded, choices, tell)
    part = with_kept_variables(view, part_of(with_kept_replicas(view, built), choices.only), tell)
    await check_folders(view, built, part, ignore)
    edits = await folder_edits(client, view, built, part, choices, tell)
    # The running tasks see the edits at once, as under Compose. The next deploy replaces them.
    await send_edits(client, built, [evolve(folder, users=()) for folder in edits], tell)
    resolve = Resolve.ALWAYS if builds_for(loaded, choices.only) else Resolve.CHANGED
    part = await resolved_stack(client, part, resolve, tell)
    (spec,) = (await with_contents(client, view, built, part, tell, sends=True)).services
    located = await locate(client, view, [evolve(spec, standby=None)], (), tell)
    for command in located.commands:
        await client.propose(command)
    own = {(file.kind, file.name) for file in loaded.files}
    return await with_templates(client, located.specs[0], own)


async def task_like(client: Client, view: View, loaded: Loaded, spec: ServiceSpec) -> Task | None:
    """Return a running task that has this spec and the project's files, if there is one."""
    try:
        task = running_task(view, spec.name)
    except NotFound, Conflict, Unavailable:
        return None
    present = view.spec_of(task).task
    is_same = task.is_live and is_as_asked(spec.task, present)
    return task if is_same and await has_contents(client, loaded, present) else None


def one_off_spec(view: View, spec: ServiceSpec, request: PipeRequest) -> ServiceSpec:
    """Return the service that runs the command once. It gets no traffic. Pure.

    :raises Conflict: if the command could harm the service's data, or cannot have its namespaces.
    """
    _check(view, spec, request)
    task, is_terminal = spec.task, request.window is not None
    command = request.argv or (task.command if request.entrypoint is None else ())
    options = {"init": True} if is_terminal else {}  # a first process would ignore Ctrl-C
    options |= {key: option for key, option in task.options.items() if key not in _OF_SERVICE}
    task = evolve(
        task,
        is_one_off=True,
        entrypoint=task.entrypoint if request.entrypoint is None else request.entrypoint,
        command=command,
        environment={
            **task.environment,
            **dict(variable.split("=", 1) for variable in request.variables),
        },
        user=request.user or task.user,
        working_dir=request.working_dir or task.working_dir,
        options={**options, "tty": is_terminal, "stdin_open": request.has_input},
        mounts=tuple(
            evolve(x, source=None)  # as in Compose, the command gets its own unnamed volumes
            if has_given_name(spec.name, x)
            else evolve(x, source=x.source and name_for(x.source, spec.name, "1"))
            for x in task.mounts
        ),
        networks=tuple(
            evolve(x, aliases=(), endpoint={}) for x in task.networks if x.name != ENTRY
        ),
        constraints=_place(view, spec),
        restart=RestartPolicy(condition=RestartCondition.NONE),
        placement=Placement(),
        reservations=Resources(),
        labels={},
        ports=(),
        healthcheck=None,
        healthcheck_disabled=True,
        probes=Probes(),
        reload=None,
    )
    names = (f"{spec.name}-run-{number}" for number in count(1))
    return ServiceSpec(
        name=next(name for name in names if name not in view.service_ids),
        stack=spec.stack,
        mode=Mode.REPLICATED_JOB,
        labels={
            key: label for key, label in spec.labels.items() if key in (SHARED_PATHS, SPECIAL_FILES)
        },
        on_lost_node=spec.on_lost_node,
        task=task,
    )


def _check(view: View, spec: ServiceSpec, request: PipeRequest) -> None:
    if spec.task.main_service is not None:
        raise Conflict(
            f"{spec.name} shares the {spec.task.shared} of {spec.task.main_service}, so `run` "
            "needs a running task of this version",
            hint="meshswarm up -d",
        )
    written = [mount.target for mount in spec.task.mounts if mount.source and not mount.read_only]
    if written and _may_run(view, spec) and not (request.argv or request.entrypoint):
        raise Conflict(
            f"{spec.name} writes to {written[0]}, so its own command must not run twice",
            hint="name another command",
        )


def _may_run(view: View, spec: ServiceSpec) -> bool:
    """Return whether the service's own command runs or can start, or another `run` exists."""
    if any(name.startswith(f"{spec.name}-run-") for name in view.service_ids):
        return True
    present = view.service_named(spec.name)
    if present is None or spec.name in completed(view, spec.stack or ""):
        return False
    ends = present.spec.mode.is_job or runs_to_its_end(view, present)
    return not ends or any(task.is_live for task in view.tasks_of(present.id))


def _place(view: View, spec: ServiceSpec) -> tuple[Constraint, ...]:
    """Return a constraint to the node with the service's data or group, or else the spec's."""
    held, data = view.held_volumes.get(f"{spec.name}.1"), data_for(spec, spec.task, "1")
    if not data.keys().isdisjoint(groups_by_volume(view)):
        return spec.task.constraints  # the task follows the volume group, also through a takeover
    nodes = [on for name, on in (places_of(held) if held else {}).items() if data.get(name)]
    groups = (group for group in groups_with(view, [spec], ()) if spec.name in group.names)
    tasks = (task for group in groups for name in group.names for task in tasks_named(view, name))
    nodes += (task.node_id for task in tasks if task.is_live and task.node_id)
    pins = (Constraint(key="node.id", comparison=Comparison.EQUAL, value=x) for x in nodes[:1])
    return tuple(pins) or spec.task.constraints


@asynccontextmanager
async def own_task(
    client: Client, spec: ServiceSpec, files: Sequence[Content], request: PipeRequest, tell: Tell
) -> AsyncIterator[tuple[View, Task]]:
    """Yield a task for the command, which starts once a pipe is open. Remove it afterwards."""
    async with AsyncExitStack() as undo:
        spec = await _with_own_files(client, spec, files, undo)
        service = await _create(client, spec, request)
        undo.pop_all()  # the files go with the service
    try:
        view, task = await _prepared(client, service, tell)
        try:
            yield view, task
        except MeshswarmError:
            await _raise_rejection(client, task)
            raise
    finally:
        with suppress(NotFound, Unavailable):  # the leader removes it after its end too
            await client.propose(RemoveService(service_id=service.id))


async def _with_own_files(
    client: Client, spec: ServiceSpec, files: Sequence[Content], undo: AsyncExitStack
) -> ServiceSpec:
    """Store the project's files under new names, so that no other task gets their contents."""
    uses = spec.task.files
    for file in files:
        own = [x for x in uses if (x.kind, x.source, x.version) == (file.kind, file.name, 0)]
        if own:
            name = f"{spec.stack}_run-{secrets.token_hex(6)}"
            labels = {**file.labels, OF_ONE_OFF: spec.name}
            await client.propose(await put(client, file.kind, name, file.data, labels, 0))
            removal = RemoveConfig if file.kind is FileKind.CONFIG else RemoveSecret
            undo.push_async_callback(client.propose, removal(name=name))
            uses = tuple(evolve(use, source=name) if use in own else use for use in uses)
    return evolve(spec, task=evolve(spec.task, files=uses))


async def _create(client: Client, spec: ServiceSpec, request: PipeRequest) -> Service:
    """Create the service. If another `run` has just taken its name, take the next one."""
    while True:
        wanted = one_off_spec(await client.read(*TABLES), spec, request)
        try:
            await client.propose(PutService(spec=wanted))
        except Conflict:
            if wanted.name not in (await client.read(Table.SERVICES)).service_ids:
                raise
        else:
            return (await client.read(Table.SERVICES)).find_service(wanted.name)


async def _prepared(client: Client, service: Service, tell: Tell) -> tuple[View, Task]:
    """Wait until the service's task has its container, and report what it waits for."""
    clock, said = asyncio.get_running_loop().time, ""
    began_s = clock()
    async with latest_of(views(client)) as latest:
        while service.id in (view := await latest.next()).services:
            for task in view.tasks_of(service.id)[-1:]:
                status = task.status
                if status.state is TaskState.STARTING:
                    return view, task
                is_late = clock() - began_s > (WAIT_S if task.node_id else NO_NODE_S)
                if status.state.is_terminal or is_late:
                    raise _not_started(task)
                if status.message not in ("", said):
                    tell(info(said := status.message))
    raise Conflict(f"somebody has removed {service.spec.name} before its command started")


async def _raise_rejection(client: Client, task: Task) -> None:
    """Raise the engine's reason, if it has refused to start the task. The report takes a moment."""
    with suppress(TimeoutError, Unavailable):
        async with asyncio.timeout(2), aclosing(views(client, (Table.TASKS,))) as newer:
            async for view in newer:
                if (task := view.tasks.get(task.id, task)).status.state is TaskState.REJECTED:
                    raise _not_started(task)


def _not_started(task: Task) -> MeshswarmError:
    why = task.status.message or f"its task is {task.status.state.label}"
    return MeshswarmError(f"the command has not started: {why}")
