"""`meshswarm cluster recover`: go on with one manager after most managers were lost for good."""

import asyncio
import sys
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.nodes.node_home import settings_file
from meshswarm.cli.terminal.arguments import ThisNode
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.pacing.wall_clock import now_ms
lazy from meshswarm.cli.cluster.recovery_report import Outlook, document, lines, refuse_needless
lazy from meshswarm.cli.cluster.stopped_manager import stopped_manager
lazy from meshswarm.cluster.members import recovery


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
