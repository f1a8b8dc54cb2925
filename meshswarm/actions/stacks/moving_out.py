"""Remove a stack, and leave its images and data on one node, where Compose finds them.

All that can fail for lack of something happens while the stack runs. The cluster forgets the data
last, so a repeated command finds the remaining work in the stack's last revision.
"""

import asyncio
import posixpath
from contextlib import aclosing
from pathlib import Path

from attrs import evolve

from meshswarm.actions.events import Accepted, Event, Tell, ignore, info, warning
from meshswarm.actions.folders.comparing import MAX_NAMED, Comparison, compare_folders
from meshswarm.actions.host_paths import looks_at
from meshswarm.actions.stacks.folder_volumes import folder_volumes
from meshswarm.actions.stacks.prefetch import fetch_on
from meshswarm.actions.stacks.project import load_with
from meshswarm.actions.stacks.removal import remove_with_volumes
from meshswarm.actions.standby.takeovers import check_move
from meshswarm.actions.volumes.survey import survey
from meshswarm.actions.volumes.transfers import move_volume
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.control.standby.wanted import leaders_in
from meshswarm.errors import MeshswarmError, WaitTimedOut
from meshswarm.features.compose_projects.messages import CHECK_DEPARTURE, DEPART, NAME_IMAGES
from meshswarm.features.compose_projects.way_out import (
    COMMAND,
    WayOut,
    last_specs,
    refusal,
    way_out,
)
from meshswarm.features.host_paths.agent import look_at
from meshswarm.features.volume_transfers.decide import plan_move
from meshswarm.formats import codec
from meshswarm.formats.wording import listed, span
from meshswarm.model.disk_use import ItemKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import OnConflict
from meshswarm.model.volume_group import Change
from meshswarm.reports.explain.group_words import short_title
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.topics.volume_groups import ShapeVolumeGroup
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import Table, View

CALL_S = 600.0
"""How long a node may take to measure the data, or to name the images."""

COPY_S = 86_400.0
"""How long a node may take to copy the folders."""


async def plan_return(client: Client, stack: str, project: Project) -> tuple[View, WayOut | None]:
    """Return the cluster's state, and how the stack returns; None if nothing is left to do.

    :raises Conflict: if the return could not be finished.
    """
    view, directory = await client.read(), project.directory
    specs = last_specs(view, stack)
    loaded = load_with(project, [spec.name for spec in specs])
    copies = folder_volumes(loaded, StackSpec(name=stack, services=specs))
    folders = {x: posixpath.normpath(f"{directory}/{copy.path}") for x, copy in copies.items()}
    here, looks = look_at(Path(directory)), await looks_at(client, view, [directory], ignore)
    local = [
        node_id for node_id, seen in looks.items() if seen[directory].identity == here.identity
    ]
    stored = await survey(client, view.sorted_nodes(), (ItemKind.VOLUME,), 0)
    written = evolve(loaded.spec, name=stack)
    if (way := way_out(view, written, directory, folders, local, stored.items)) is None:
        return view, None
    by_volume, followers = groups_by_volume(view), leaders_in(view)
    for name in way.moves:
        if name not in by_volume:
            plan_move(view, name, way.places[name], way.node)
        elif by_volume[name].id not in followers:
            check_move(view, by_volume[name], way.node, force=False)
    if way.departure.folders:
        await _refuse_unsent(client, view, loaded, way)
    await _check(client, way)
    return view, way


async def _refuse_unsent(client: Client, view: View, loaded: Loaded, way: WayOut) -> None:
    """Raise `Conflict` if the app's files would replace edits that no deploy has sent."""
    stack = StackSpec(name=way.departure.project, services=way.specs)
    # With `SEND`, the changes include the files that the app has changed too.
    comparison = Comparison(
        client=client, view=view, loaded=loaded, tell=ignore, choice=OnConflict.SEND
    )
    folders = await compare_folders(comparison, stack)
    replaced = (edits for edits in folders if edits.volume in way.departure.folders)
    if files := [edits.shown(change.path) for edits in replaced for change in edits.changes]:
        cause = (
            f"Compose would get the app's files without your edits of "
            f"{listed(files, most=MAX_NAMED)}: send them with `meshswarm up -d` first"
        )
        raise refusal(stack.name, way.node.name, [cause])


async def return_to_compose(client: Client, way: WayOut, wait_s: float, *, tell: Tell) -> None:
    """Carry out the plan. After an error or an interruption, a new plan has the remaining work."""
    stack, node, done = way.departure.project, way.node, dict[str, str]()

    def gather(event: Event) -> None:
        if isinstance(event, Accepted):
            done.update(pair for pair in event.effects if pair[1] != "unchanged")
        else:
            tell(event)

    view = await client.read()
    await fetch_on(client, view, stack, way.departure.images, node, tell)
    by_volume, followers = groups_by_volume(view), leaders_in(view)
    for name in sorted(way.moves, key=lambda x: x in by_volume and by_volume[x].id in followers):
        await move_volume(client, name, None, node.name, False, False, None, gather)
    await _check(client, way)
    await _call(client, way, NAME_IMAGES, CALL_S)
    try:
        await remove_with_volumes(client, await client.read(), stack, [], wait_s, tell=gather)
        await _release(client, way, wait_s, tell)
        for folder in codec.structure(await _call(client, way, DEPART, COPY_S), list[str]):
            tell(info(f"the old files are retained in {folder}"))
        await _forget(client, way)
        done.update(dict.fromkeys(sorted(way.places), "given to Compose"))
    except MeshswarmError as error:
        again = f"no data is lost; to finish before you start Compose, repeat `{COMMAND}`"
        error.hint = "; ".join(filter(None, (error.hint, again)))
        raise
    finally:
        tell(Accepted(tuple(done.items())))


async def _call(client: Client, way: WayOut, method: str, timeout_s: float) -> object:
    link = await client.reach(way.node.id)
    return (await link.call(method, codec.unstructure(way.departure), timeout_s=timeout_s)).body


async def _check(client: Client, way: WayOut) -> None:
    if causes := codec.structure(await _call(client, way, CHECK_DEPARTURE, CALL_S), list[str]):
        raise refusal(way.departure.project, way.node.name, causes)


async def _release(client: Client, way: WayOut, wait_s: float, tell: Tell) -> None:
    """End the volume groups with the stack's data, and wait until the volumes are plain ones."""
    by_volume, said = groups_by_volume(await client.read(Table.VOLUME_SETS)), ""
    rows = {by_volume[name].id: by_volume[name] for name in way.places if name in by_volume}
    for row in (row for row in rows.values() if row.names):
        tell(info(f"copying {short_title(row)} out of the volume pool"))
        # The cluster refuses this if another node has taken the group over meanwhile.
        shape = ShapeVolumeGroup(id=row.id, node_id=way.node.id, policy=row.policy, services=())
        changes = dict.fromkeys(row.names, Change.RELEASE)
        await client.propose(evolve(shape, changes=changes, notes_stranded=True))
    try:
        async with asyncio.timeout(wait_s), aclosing(client.watch(Table.VOLUME_SETS)) as views:
            async for view in views:
                left = [x for x in view.volume_sets.values() if x.id in rows and not x.is_ended]
                if not left:
                    return
                if (obstacle := max(row.obstacle for row in left)) and obstacle != said:
                    tell(warning(said := obstacle))
    except TimeoutError:
        titles = listed(sorted(row.main_volume for row in rows.values()))
        raise WaitTimedOut(
            f"{way.node.name} has not copied {titles} within {span(1_000 * wait_s)}",
            outlook="the node continues",
        ) from None


async def _forget(client: Client, way: WayOut) -> None:
    """Release the slots from the data, so that no command takes it for the cluster's."""
    view, node_id = await client.read(Table.HELD_VOLUMES), way.node.id
    own = {spec.name for spec in way.specs}
    rows = [held for held in view.held_volumes.values() if held.service in own]
    names = {name for held in rows for name in names_on(held, node_id) if name in way.places}
    if names:
        await client.propose(ForgetVolumes(node_id=node_id, names=tuple(sorted(names))))
