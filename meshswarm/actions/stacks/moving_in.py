"""Replace a Compose project on a node by a stack. If the stack fails, restart the project.

A volume enters a node's pool only once no other container mounts it. But the old containers must
stay until the stack runs. So the stack starts without new standbys, and a second deploy adds them.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.actions.builds.choice import changed_builds
from meshswarm.actions.checks import before
from meshswarm.actions.checks.before import check_rights
from meshswarm.actions.checks.colocation import names_in
from meshswarm.actions.checks.volume_groups import volumes_changing
from meshswarm.actions.events import Event, Notice, Tell, ignore, info, note, warning
from meshswarm.actions.host_paths import with_bindings
from meshswarm.actions.registries.deploying import resolved_stack, take_logins
from meshswarm.actions.services import verbs
from meshswarm.actions.stacks.deploy import deploy, with_images
from meshswarm.actions.stacks.folder_volumes import folder_volumes
from meshswarm.actions.stacks.prefetch import fetch_images
from meshswarm.actions.stacks.prepare import Choices, checked_stack
from meshswarm.actions.stacks.project import load_with
from meshswarm.actions.stacks.same_images import Comparer
from meshswarm.actions.stacks.selection import builds_for, part_of, scaled
from meshswarm.actions.standby.examination import examine_databases
from meshswarm.actions.standby.protection import settled, with_declared
from meshswarm.actions.volumes.sights import sights_of
from meshswarm.client import Client
from meshswarm.compose.convert.shared_namespaces import with_services
from meshswarm.compose.load import Loaded
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable, first_of
from meshswarm.features.compose_projects.decide import (
    OldProject,
    earlier_copy,
    file_obstacles,
    obstacles,
    old_project,
    standby_obstacles,
    way_to_clear,
    with_other_images,
)
from meshswarm.features.compose_projects.messages import HALT, MAX_ITEMS, REMOVE, RESUME, Question
from meshswarm.features.host_paths.agent import look_at
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.model.given_names import for_slot, given_names_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import holders, name_of
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import Table, View

CALL_S = 120.0
"""How long a node may take to start or remove the old containers."""


async def find_old(
    client: Client, loaded: Loaded, choices: Choices, tell: Tell, *, may_pull: bool = True
) -> OldProject | None:
    """Return the project of Compose that a stack's first deploy would replace.

    Nothing changes, except that with `may_pull` the project's node may pull images to compare them.

    :raises Conflict: if that would leave a running service or some data behind.
    """
    if names_in(await client.read(Table.SERVICES, Table.JOBS, Table.RUNS), loaded.spec.name):
        return None
    view = await client.read(*before.TABLES, *before.TASK_TABLES, Table.IMAGES)
    copies = folder_volumes(loaded, loaded.spec)
    sights, silent = await sights_of(
        client, view, Question(project=loaded.spec.name, volumes=tuple(copies))
    )
    if silent:
        tell(note(f"{listed(silent, most=5)} could not be asked for containers of Compose"))
    if not any(sight.containers for sight in sights.values()):
        return None
    loaded = await with_declared(client, loaded, choices.resolve, choices.only, ignore)
    stack = part_of(checked_stack(view, loaded, choices, ignore), choices.only)
    stack = await resolved_stack(client, stack, choices.resolve, ignore)
    if (old := old_project(view, stack, sights)) is None:
        return None
    old = await _with_same_images(Comparer(client, view, tell, may_pull), old)
    blocked: list[str] = []
    if joining := volumes_changing(view, specs_of(stack), ()):
        question = Question(project=stack.name, volumes=tuple(joining[:MAX_ITEMS]))
        users, _ = await sights_of(client, view, question)
        blocked += standby_obstacles(view, old, users, joining)
    sent = {
        (x.service, x.mount.target): look_at(Path(x.mount.source or "")) for x in loaded.writable
    }
    earlier = (
        earlier_copy(folder.path, name, view.nodes[node_id].name)
        for node_id, sight in sights.items()
        for name, folder in copies.items()
        if name in sight.users  # the volume exists
    )
    # No old container has a volume with a given name, so a new one can join a pool.
    given = {
        for_slot(name, container.number)
        for container, x in old.pairs()
        for name in given_names_of(x).values()
    }
    changing = [
        f"the standby of {name} cannot change during the move: use the same `standby` and volumes "
        "as before `meshswarm down`, and change them afterwards"
        for name in volumes_changing(view, specs_of(_without_new_standbys(view, stack)), ())
        if name not in given or name in groups_by_volume(view)
    ]
    unfit = file_obstacles(view, old, sights) if old.is_running else ()
    causes = (*obstacles(view, old, sent), *unfit, *earlier, *changing, *blocked)
    if found := list(dict.fromkeys(causes)):
        if not (old.needs_consent or old.has_unnamed or changing):
            return None  # leftover stopped containers; a deploy finds named volumes anyway
        other_way = (
            "-p NAME deploys a new stack" if old.is_running else "`docker compose rm` drops it"
        )
        raise Conflict(
            f"the project that Docker Compose has on {old.node.name} cannot move in",
            details=found,
            hint=f"nothing was changed; if you do not mean that project, {other_way}",
        )
    checked_stack(with_bindings(view, old.bindings()), loaded, choices, ignore)
    return old


async def _with_same_images(comparer: Comparer, old: OldProject) -> OldProject:
    """Return the project with the containers for which only the digest of the image is new."""
    same = set()
    for container, spec in with_other_images(comparer.view, old):
        digest = container.content and spec.task.image_digest
        if digest and container.content == await comparer.content(
            old.node, spec, digest, pulls=True
        ):
            same.add(container.id)
    return evolve(old, same_images=frozenset(same))


async def move_in(
    client: Client, old: OldProject, loaded: Loaded, choices: Choices, wait_s: float, tell: Tell
) -> None:
    """Prepare the images, stop the old containers, and deploy the stack on their data."""
    if loaded.renewed or loaded.reused:
        raise Conflict(
            "a project moves in with the unnamed volumes that its containers have",
            hint="nothing was changed; first take the project over with `meshswarm up -d`",
        )
    if choices.rehearsal_of(loaded):
        raise Conflict(
            "the data of Compose's containers has no copy on which to rehearse",
            hint="nothing was changed; take the project over with `meshswarm up --no-rehearse`",
        )
    await _prepare(client, old, loaded, choices, wait_s, tell)
    choices = evolve(choices, rebuild=False, build_on=None, with_logins=False)
    choices = evolve(choices, moves_in=True, with_snapshots=False, rehearses=False)
    async with _told_if_interrupted(old, tell), _halted(client, old, loaded, tell):
        if loaded.writable and choices.project is not None:  # reread the changed folders
            counts = [
                (x.name, x.replicas)
                for x in loaded.spec.services
                if x.replicas != 1 and not x.autoscale
            ]
            loaded = scaled(load_with(choices.project, list(choices.only)), counts)
        loaded = evolve(loaded, spec=old.with_host_names(loaded.spec))
        for command in old.bindings():
            await client.propose(command)
        loaded = await with_declared(
            client, loaded, choices.resolve, choices.only, tell, pull_s=wait_s
        )
        loaded = await settled(client, loaded, tell)
        plain = _without_new_standbys(await client.read(Table.VOLUME_SETS), loaded.spec)
        first = tell if plain == loaded.spec else partial(_without_notices, tell)
        await deploy(client, evolve(loaded, spec=plain), choices, wait_s=wait_s, tell=first)
    if plain != loaded.spec:
        # The first deploy has started every service, and a one-shot service must not run twice.
        choices = evolve(choices, starts_ended=False, recreated=())
        await deploy(client, loaded, choices, wait_s=wait_s, tell=tell)


def _without_new_standbys(view: View, stack: StackSpec) -> StackSpec:
    """Remove `standby` from each service whose volumes are not yet in a pool.

    Volumes stay in their pool after `down`, and cannot leave while an old container has them.
    """
    pooled = groups_by_volume(view).keys()

    def at_first(spec: ServiceSpec) -> ServiceSpec:
        return evolve(spec, standby=None) if pooled.isdisjoint(volumes_in(spec, 1)) else spec

    return with_services(stack, at_first)


@asynccontextmanager
async def _told_if_interrupted(old: OldProject, tell: Tell) -> AsyncIterator[None]:
    try:
        yield
    except asyncio.CancelledError:
        ways = (
            "the move is not finished. If `meshswarm ps` shows the stack, finish it with `docker "
            "compose rm` and `meshswarm up -d`; to undo it, see `meshswarm help from-compose`. If "
            f"it shows no stack, the containers of Compose on {old.node.name} start by themselves"
        )
        tell(warning(ways))
        raise


@asynccontextmanager
async def _halted(
    client: Client, old: OldProject, loaded: Loaded, tell: Tell
) -> AsyncIterator[None]:
    """Keep the old containers stopped during the block, and restart them if the block fails.

    After a success, remove them if `old.needs_consent`.
    """

    async def watch() -> None:
        await anext(chunks, None)  # without its client, the node starts the containers again
        raise Unavailable(f"the connection to {old.node.name} was lost")

    if old.is_running:
        tell(info(f"stopping the containers of Compose on {old.node.name}"))
    link = await client.reach(old.node.id)
    async with link.stream(HALT, codec.unstructure(old.handover())) as stream:
        await anext(chunks := aiter(stream))
        try:
            async with asyncio.TaskGroup() as group:
                watching = group.create_task(watch(), name="handover")
                yield
                watching.cancel()
        except ExceptionGroup as errors:
            if isinstance(error := first_of(errors), MeshswarmError) and old.is_running:
                await _give_back(client, old, error, tell)
                await _name_copies(client, loaded, error)
            raise error from errors
        if old.needs_consent:
            await _call(client, old, REMOVE)
            tell(info("the containers of Compose are removed, and the stack has their data"))


async def _prepare(
    client: Client, old: OldProject, loaded: Loaded, choices: Choices, wait_s: float, tell: Tell
) -> None:
    await check_rights(client, PutStack(spec=old.stack), *old.bindings())
    images, builds = await client.read(Table.IMAGES), builds_for(loaded, choices.only)
    if choices.rebuild is None and await changed_builds(images, loaded, builds, ignore):
        choices = evolve(choices, rebuild=True)  # the source changed since the last build
    built = await with_images(client, loaded, choices, tell)
    if choices.with_logins:
        await take_logins(client, specs_of(loaded.spec), tell)
    stack = await resolved_stack(client, part_of(built.spec, choices.only), choices.resolve, ignore)
    await fetch_images(client, stack.name, stack.services, wait_s, tell, everywhere=True)
    await examine_databases(client, View(), stack.services)


def _without_notices(tell: Tell, event: Event) -> None:
    """Drop the notices of the deploy without standbys. The second deploy gives the right ones."""
    if not isinstance(event, Notice):
        tell(event)


async def _give_back(client: Client, old: OldProject, error: MeshswarmError, tell: Tell) -> None:
    """Remove the stack, start the old containers, and say in the error how that has ended."""
    name, node = old.stack.name, old.node.name
    tell(info(f"the stack does not run; returning to the containers of Compose on {node}"))
    try:
        with suppress(NotFound):
            await verbs.remove_stacks(client, [name])
        error.replace_outlook("")  # the rollout has ended
        await _call(client, old, RESUME)
    except MeshswarmError as second:
        error.details += (f"the containers of Compose do not run either: {second.message}",)
        error.hint = (
            f"`meshswarm down`, and then on {node}: `docker compose up -d --force-recreate`"
        )
        return
    error.hint = "the containers of Compose run again; correct the cause, and repeat the command"
    if slots := tuple(f"{x.service}.{x.slot}" for x in old.bindings() if x.has_unnamed):
        with suppress(NotFound):  # the failure came before their binding
            await client.propose(ForgetVolumes(node_id=old.node.id, names=slots))


async def _name_copies(client: Client, loaded: Loaded, error: MeshswarmError) -> None:
    """Add to the error the volumes with writes that the project's folders lack."""
    with suppress(Unavailable):  # the next attempt names them too
        view = await client.read(Table.NODES, Table.HELD_VOLUMES)
        for volume, folder in folder_volumes(loaded, loaded.spec).items():
            for node in (name_of(view, node_id) for node_id in holders(view, volume)):
                error.details += (
                    f"{folder} lacks what the stack wrote meanwhile. Those writes are in a volume "
                    f"that you must delete before the next attempt: {way_to_clear(volume, node)}",
                )


async def _call(client: Client, old: OldProject, method: str) -> None:
    link = await client.reach(old.node.id)
    await link.call(method, codec.unstructure(old.handover()), timeout_s=CALL_S)
