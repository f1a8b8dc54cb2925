"""`meshswarm cluster recover`: go on with one manager after most managers were lost for good."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

import typer
from attrs import frozen

from meshswarm.answers import Answer, ManagerStatus
from meshswarm.cli.nodes.node_home import settings_file
from meshswarm.cli.terminal.arguments import ThisNode
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.formats.wording import age, count, listed
from meshswarm.node.lifecycle import stored_state
from meshswarm.node.part_settings import identity_of, membership_of, own_keys
from meshswarm.pacing.wall_clock import now_ms
lazy from meshswarm.cli.terminal.pasted_argument import payload_of
lazy from meshswarm.client import connected
lazy from meshswarm.cluster.manager_node import Identity, Restored
lazy from meshswarm.cluster.members import recovery
lazy from meshswarm.cluster.members.membership import Membership
lazy from meshswarm.cluster.members.recovery import Survivor
lazy from meshswarm.formats.pasted_line import UNLOCK_KEY
lazy from meshswarm.mesh.keys import KeyPair
lazy from meshswarm.model.node import NodeRole
lazy from meshswarm.node.datadir import DataDir
lazy from meshswarm.node.start import RosterFile, start_of
lazy from meshswarm.reports.wording import instant
lazy from meshswarm.settings import load_settings


def recover(
    ctx: typer.Context,
    config: ThisNode = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Recover without asking. Read first what is shown.")
    ] = False,
    output: Output = None,
) -> None:
    """Go on with one manager after most were lost for good.

    Stop the node of this host first. The command shows what its manager has, what may be missing,
    and what will happen, and asks before it changes anything. Workers and their containers stay.

    After a restart or a broken network this is not needed: the cluster then continues by itself.

    Example: `meshswarm cluster recover`
    """
    options = options_of(ctx, output)
    if not asyncio.run(_recover(options, settings_file(config), yes=yes)):
        say("nothing was changed")
        raise typer.Exit(1)


async def _recover(options: Options, config: Path, *, yes: bool) -> bool:
    """Recover the manager if the user agrees. Returns whether that was done."""
    async with stopped_manager(config) as manager:
        identity, restored = manager.identity, manager.restored
        survivor = recovery.survivor_of(restored, identity, manager.membership)
        damage = restored.recovered.damage
        outlook = Outlook(
            manager=identity.name,
            survivor=survivor,
            answers=await manager.others(),
            damage=damage.what if damage else "",
        )
        refuse_needless(outlook)
        is_for_people = options.format in (Format.TABLE, Format.WIDE)
        if is_for_people:
            _show(options, outlook, is_done=False)
        is_agreed = yes or _agrees(identity.name)
        if is_agreed:
            await recovery.recover(restored, survivor, identity, manager.address)
            say(f"{identity.name} can lead alone now: start its node")
        if not is_for_people:
            _show(options, outlook, is_done=is_agreed)
    return is_agreed


def _show(options: Options, outlook: Outlook, *, is_done: bool) -> None:
    match options.format:
        case Format.JSON | Format.YAML:
            show_document(options, document(outlook, is_done=is_done))
        case Format.NAME:
            print(outlook.manager)
        case Format.TABLE | Format.WIDE:
            print("\n".join(lines(outlook, now_ms())), flush=True)


def _agrees(name: str) -> bool:
    """Ask on the terminal, and return whether the user typed the manager's name."""
    if not sys.stdin.isatty():
        say("add --yes to go on with this manager")
        return False
    print(f"\nType {name} to go on with it: ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline(1_000).strip() == name


# --- what a stopped manager has, what may be missing, and what recovery does (pure) ---------------


@frozen(kw_only=True)
class Outlook:
    """Everything that a user should know before a recovery."""

    manager: str
    survivor: Survivor
    answers: Sequence[Answer]
    """How the other managers answered."""
    damage: str = ""
    """The entries that are missing in this manager's own log, in words."""

    @property
    def lost(self) -> list[str]:
        """The other voters that do not answer."""
        answering = {answer.name for answer in self.answers if answer.status is not None}
        return [name for name in self.survivor.others if name not in answering]

    @property
    def unconfirmed(self) -> int:
        """The number of entries at the end of the log that may never have been committed."""
        return max(0, self.survivor.view.index - self.survivor.hard_state.commit)


def refuse_needless(outlook: Outlook) -> None:
    """Raise `Conflict` if no recovery is needed, or if another manager has newer data.

    None is needed if the cluster works, or would work as soon as this manager starts.
    """
    own, survivor = outlook.manager, outlook.survivor
    found = [answer.status for answer in outlook.answers if answer.status is not None]
    leading = next((status.name for status in found if status.raft_state == "Leader"), None)
    if leading is not None:
        raise Conflict(
            f"the cluster works: {leading} leads",
            hint=f"start {own}, and it gets what it lacks from the others",
        )
    sound = [status for status in found if status.last_index and not status.recovering]
    voting = [status.name for status in sound if status.name in survivor.others]
    needed = (len(survivor.others) + 1) // 2 + 1
    if not outlook.damage and len(voting) + 1 >= needed:
        raise Conflict(
            f"{listed([own, *voting])} have their data, and are a majority"
            if voting
            else f"{own} is the only manager that votes, and has its data",
            hint=f"start {own}: the cluster then continues without a loss",
        )
    newest = max(sound, key=_last, default=None)
    if newest is not None and newest.last_index > survivor.view.index:
        raise Conflict(
            f"{newest.name} has newer data: entry {newest.last_index}, and {own} only has "
            f"{survivor.view.index}",
            hint=f"recover {newest.name} instead; if that is not possible, stop its node first",
        )


def _last(status: ManagerStatus) -> int:
    return status.last_index


def document(outlook: Outlook, *, is_done: bool) -> dict[str, object]:
    """Return the outlook for programs. Keys are never renamed or removed."""
    view = outlook.survivor.view
    return {
        "manager": outlook.manager,
        "index": view.index,
        "term": view.term,
        "at": instant(view.clock_ms),
        "commit_index": outlook.survivor.hard_state.commit,
        "voters": sorted([outlook.manager, *outlook.survivor.others]),
        "lost": outlook.lost,
        "damage": outlook.damage or None,
        "services": len(view.services),
        "nodes": len(view.nodes),
        "recovered": is_done,
    }


def lines(outlook: Outlook, now_ms: int) -> list[str]:
    """Return the outlook for people."""
    own, view, others = outlook.manager, outlook.survivor.view, outlook.survivor.others
    when = f"{instant(view.clock_ms) or 'unknown'}, {age(view.clock_ms, now_ms)} ago"
    has = [
        ("manager", own),
        ("last entry", f"{view.index}, of term {view.term}"),
        ("last change", when),
        ("committed", f"up to entry {outlook.survivor.hard_state.commit}, as far as {own} knows"),
        ("has", f"{count(len(view.services), 'service')}, {count(len(view.nodes), 'node')}"),
        ("lost", listed(outlook.lost) or "no other manager"),
    ]
    return [
        *(f"{name:14}{text}" for name, text in has),
        "",
        *(f"- {sentence}" for sentence in [*_missing(outlook), *_effects(own, others)]),
    ]


def _missing(outlook: Outlook) -> Iterable[str]:
    own, others = outlook.manager, outlook.survivor.others
    if outlook.damage:
        yield f"{own} has lost a part of its own log: {outlook.damage}"
    if others:
        yield (
            f"May be missing: changes that {listed(others)} stored before {own} got them. "
            f"{own} cannot know whether there are any. `meshswarm plan` shows whether a stack "
            "is as in its file."
        )
    if outlook.unconfirmed:
        yield (
            "Changes that were sent when the majority was gone, and were never confirmed, take "
            f"effect: {outlook.unconfirmed} at the most."
        )


def _effects(own: str, others: Sequence[str]) -> Iterable[str]:
    yield (
        f"{own} leads alone from its next start on, with all of this. Workers go on with it, and "
        "their containers keep running."
    )
    if others:
        yield (
            f"{listed(others)} can no longer vote. When one of them starts again, it retains its "
            f"old data, gets that of {own}, and votes again."
        )
        yield (
            "Do this only if they are lost for good, with their disks. After a restart or a broken "
            "network the cluster continues by itself. Make sure that their hosts are off, or a "
            "database may serve there while its standby takes over."
        )


# --- the data of this host's manager, opened while its node is stopped ----------------------------


@frozen
class StoppedManager:
    """A manager whose node does not run, with its open data."""

    identity: Identity
    membership: Membership
    restored: Restored
    keys: KeyPair
    address: str
    """Where the other nodes reach the manager, by its settings."""

    async def others(self) -> list[Answer]:
        """Ask the other managers for their status, in this manager's name."""
        managers = [
            manager for manager in self.membership.managers if manager.id != self.identity.node_id
        ]
        async with connected(self.keys, name=self.identity.name, managers=managers) as client:
            return await client.statuses()


@asynccontextmanager
async def stopped_manager(config: Path) -> AsyncIterator[StoppedManager]:
    """Yield the manager with these settings, and keep its node from starting meanwhile.

    :raises Conflict: if the node runs, or the data is that of another node.
    :raises Invalid: if it is a worker.
    :raises Denied: if it is locked, and the unlock key on standard input is wrong.
    """
    settings = load_settings(config, os.environ)
    keys, name = own_keys(settings), settings.node.name
    with DataDir.claim(settings.node.data_dir, settings.cluster.id, settings.me.id) as data_dir:
        start = start_of(settings, RosterFile(data_dir.path).load())
        restored = stored_state(settings, data_dir, start, keys)
        if restored is None and start.role is NodeRole.MANAGER:
            unlock_key = payload_of("-", UNLOCK_KEY)
            restored = stored_state(settings, data_dir, start, keys, unlock_key)
            if restored is None:
                raise Denied(f"{name} was locked with another unlock key")
        if restored is None:
            raise Invalid(
                f"{name} is a worker, and has no state of the cluster",
                hint="recover a manager: `meshswarm cluster status` lists them",
            )
        try:
            yield StoppedManager(
                identity_of(settings),
                membership_of(start),
                restored,
                keys,
                settings.me.address,
            )
        finally:
            await restored.journal.close()
