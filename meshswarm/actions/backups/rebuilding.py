"""Bring images and data back into a restored cluster. Each step can be repeated."""

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from contextlib import aclosing
from pathlib import Path

from attrs import evolve, field, frozen

from meshswarm.actions.backups import enabling, restoring
from meshswarm.actions.backups.running import views_from
from meshswarm.actions.events import Tell, ignore, info, note, warning
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import WAIT_S, wait
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound, WaitTimedOut
from meshswarm.features.backup.decide.addresses import shown
from meshswarm.features.backup.decide.restores import missing_images, needless_nodes, plan_rebuild
from meshswarm.features.backup.decide.snapshots import newest_state
from meshswarm.features.backup.repository import STATE_FILE, identify, snapshots
from meshswarm.features.backup.restic import Restic, pieces_of
from meshswarm.formats.wording import listed
from meshswarm.model.backup import PartKind, Restore, backup_id
from meshswarm.model.backup_messages import Repository
from meshswarm.model.node import NodeState
from meshswarm.store.commands import RetryService
from meshswarm.store.lookups.backups import find_plan, restores_under_way
from meshswarm.store.lookups.restored import former_name, old_nodes
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.view import Table, View

TABLES = (*restoring.TABLES, Table.IMAGES, Table.STACK_REVISIONS)

AGAIN = "mend that, and run the same command again: it keeps the data that is back"


async def rebuild(
    client: Client,
    repository: Repository,
    backup: str,
    *,
    accepts_sizes: bool = False,
    replays: bool = True,
    timeout_s: float = WAIT_S,
    tell: Tell = ignore,
) -> list[Restore]:
    """Restore all that is missing since the cluster began with the state of this backup. Then wait
    up to `timeout_s` until the services run, and return the restores. Databases get all
    their archived WAL if it `replays`, and else stay as in the backup.

    :raises MeshswarmError: with the data that needs a user, once all other data is back.
    """
    await _connect(client, repository, timeout_s)
    if under_way := _under_way(await client.read(*TABLES)):
        tell(info(f"waiting for the restore of {listed(under_way, most=3)}, which is under way"))
    view = await _until(client, lambda view: not _under_way(view))
    images = missing_images(view)
    ended = await _carried_out(client, view, [images] if images else [], tell)

    view = await client.read(*TABLES)
    plan = plan_rebuild(view, backup, accepts_sizes=accepts_sizes)
    for command in plan.empties:
        tell(info(f"starting empty, since no backup was wanted: {listed(command.names)}"))
        await client.propose(command)
    rows = [row if replays else evolve(row, goal=None) for row in plan.restores]
    ended += await _carried_out(client, view, rows, tell)
    for sentence in plan.warnings:
        tell(warning(sentence))
    await _remove_old_nodes(client, tell)

    view = await client.read(*TABLES)
    services = [service for service in view.services.values() if not service.spec.mode.is_job]
    for service in services:  # its tasks may have failed without their image or their database
        await client.propose(RetryService(service_id=service.id))
    earlier = "`meshswarm backup restore SERVICE --at TIME` takes an earlier backup"
    failures = [
        f"{row.title}: {row.failure}{f'; {earlier}' if row.names else ''}"
        for row in ended
        if row.failure
    ]
    if missing := [*failures, *plan.obstacles]:
        raise MeshswarmError(
            "the cluster runs, but some of its data is not back", details=missing, hint=AGAIN
        )
    if whole := frozenset(service.spec.name for service in services):
        await wait(client, WaitGoal(whole=whole, any_revision=True), timeout_s, tell)
    return ended


async def _connect(client: Client, repository: Repository, timeout_s: float) -> None:
    """Give the nodes the user's address and login, since those in the backup may be outdated."""

    def are_ready(view: View) -> bool:
        states = {node.state for node in view.nodes.values()}
        return NodeState.READY in states and NodeState.UNKNOWN not in states

    try:
        async with asyncio.timeout(timeout_s):
            plan = find_plan(await _until(client, are_ready))
    except TimeoutError:
        late = f"the new nodes are not ready after {timeout_s:g} s"
        raise WaitTimedOut(late, hint="meshswarm node ls") from None
    if plan.is_held:  # afterwards only `backup enable` changes the repository
        await enabling.enable(client, repository)
        if not plan.is_enabled:
            await enabling.change(client, is_enabled=False)


def _under_way(view: View) -> list[str]:
    return [row.title for row in restores_under_way(view) if row.swaps]


async def _until(client: Client, holds: Callable[[View], bool]) -> View:
    view = await client.read(*TABLES)
    async with aclosing(views_from(client, view.index, *TABLES)) as views:
        while not holds(view):
            view = await anext(views)
    return view


async def _carried_out(
    client: Client, view: View, rows: Sequence[Restore], tell: Tell
) -> list[Restore]:
    for line in (line for row in rows for line in restoring.described(view, row)):
        tell(info(line))
    return await restoring.carried_out(client, rows, tell) if rows else []


async def _remove_old_nodes(client: Client, tell: Tell) -> None:
    view = await client.read(*TABLES)
    needless = needless_nodes(view)
    for node in old_nodes(view):
        if node in needless:
            try:
                await client.propose(ForgetNode(node_id=node.id, keeps_results=True))
            except Conflict as error:
                tell(note(f"{node.name} stays in the list of nodes: {error.sentence}"))
        elif node.labels and not view.node_named(name := former_name(node)):
            tell(note(f"{node.name} keeps its labels for a host that joins as {name}"))


@frozen(kw_only=True)
class SavedState:
    """The state in one backup."""

    repository: Repository
    backup: str
    file: bytes = field(repr=False)
    """The encrypted file, as `cluster backup` writes it."""


async def saved_state(repository: Repository, until_ms: int | None) -> SavedState:
    """Return the newest state, or the newest up to `until_ms`. Raises `NotFound` without one."""
    with tempfile.TemporaryDirectory(prefix="meshswarm-") as folder:
        restic, url = Restic(repository, Path(folder)), shown(repository.url)
        await identify(restic)
        states = await snapshots(restic, PartKind.STATE.value)
        if not states:
            raise NotFound(f"{url} has no backup of a cluster", hint="check the address")
        state = newest_state(states, None if until_ms is None else backup_id(max(0, until_ms)))
        if state is None:
            hint = f"the oldest is --at {min(snapshot.backup for snapshot in states)}"
            raise NotFound(f"{url} has no backup up to that time", hint=hint)
        arguments = ("--no-lock", "dump", state.id, f"/{STATE_FILE}")
        async with restic.running(*arguments) as process:
            file = b"".join([piece async for piece in pieces_of(process)])
    access = evolve(repository, known_hosts=restic.known_hosts)
    return SavedState(repository=access, backup=state.backup, file=file)
