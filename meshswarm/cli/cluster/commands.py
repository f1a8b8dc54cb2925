"""`meshswarm cluster`: show managers and log, change the leader, and back up the state."""

import asyncio
import os
from contextlib import aclosing
from typing import Annotated, cast

import typer
from attrs import evolve

from meshswarm.actions.nodes.lock import give_key, is_locked, late_managers, unlock_permanently
from meshswarm.answers import Answer, Elected, LogLine, leader_of
from meshswarm.calls.attempts import denied
from meshswarm.calls.status_request import STATUS_S
from meshswarm.cli.cluster import status_tables as cluster_status
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.lazy import defer
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import (
    Column,
    Listing,
    show,
    show_document,
    show_json_line,
    show_result,
    terminal_width,
)
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.cli.terminal.tables import hanging
from meshswarm.client import Client
from meshswarm.contexts.connection import doubt_managers
from meshswarm.errors import KeyRefused, MeshswarmError, OutcomeUnknown
from meshswarm.formats.pasted_line import UNLOCK_KEY, encode
from meshswarm.formats.wording import listed
from meshswarm.ids import Index
from meshswarm.mesh.peers import Lane
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.git import troubles
from meshswarm.reports.managers import differences, fenced_sentences, without_leader
from meshswarm.reports.wording import instant
from meshswarm.store.lookups import git
from meshswarm.store.lookups.volume_groups import protects_by_default
from meshswarm.store.view import Table
lazy from meshswarm.actions.standby.protection import set_default
lazy from meshswarm.cluster.keys.data_protection import UNLOCK_KEY_BYTES

app = typer.Typer(
    no_args_is_help=True,
    help="Create or init a cluster, upgrade it, and show its managers.",
)
defer(app, "create", "meshswarm.cli.hosts.commands:create")
defer(app, "upgrade", "meshswarm.cli.hosts.commands:upgrade")
defer(app, "reboot", "meshswarm.cli.hosts.commands:reboot")
defer(app, "init", "meshswarm.cli.nodes.joining:init")
defer(app, "backup", "meshswarm.cli.backup.cluster_backup:backup")
defer(app, "restore", "meshswarm.cli.backup.cluster_backup:restore")
defer(app, "recover", "meshswarm.cli.cluster.recover:recover")


@app.command("defaults")
def defaults(
    ctx: typer.Context,
    standby: Annotated[
        bool | None,
        typer.Option(
            "--standby/--no-standby", help="Whether the data of new stacks gets a standby copy."
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Show or change whether new stacks get a standby.

    With `standby: auto`, a new stack is protected as if its file had that line. Stacks that exist
    stay as they are. `meshswarm help standby` has the costs.

    Example: `meshswarm cluster defaults --standby`
    """

    async def work(client: Client) -> bool:
        if standby is not None:
            await set_default(client, is_on=standby)
        return protects_by_default(await client.read(Table.CLUSTER_DEFAULTS))

    options = options_of(ctx, output)
    is_on = ask(options, work)
    show_result(options, {"standby_by_default": is_on}, f"standby: {'auto' if is_on else 'false'}")


@app.command("lock")
def lock(
    ctx: typer.Context,
    rotate: Annotated[
        bool, typer.Option("--rotate", help="Replace the key of a locked cluster by a new one.")
    ] = False,
    output: Output = None,
) -> None:
    """Let restarted managers wait for a key, and print it.

    The key is printed only once, and is on no disk. Without it, a restarted manager cannot read its
    data: `meshswarm help security` says what to do then.

    Example: `meshswarm cluster lock > unlock.key`
    """
    unlock_key = os.urandom(UNLOCK_KEY_BYTES)
    text = encode(UNLOCK_KEY, unlock_key)

    async def work(client: Client) -> None:
        body = {"rotate": rotate}
        try:
            reply = await client.call(Lane.CONTROL, "lock", body, payloads=(unlock_key,))
        except OutcomeUnknown:
            say("keep this key: it is not known whether the cluster is locked with it")
            show_result(options_of(ctx, output), {"unlock_key": text}, text)
            raise
        show_result(options_of(ctx, output), {"unlock_key": text}, text)
        say("Keep this key in a safe place. After a restart, each manager waits for it:")
        say("  meshswarm cluster unlock")
        late = await late_managers(client, lambda status: status.unlock_key == reply.body)
        if late and rotate:
            say(f"warning: keep the old key: {listed(late)} may still need it after a restart")
        elif late:
            say(f"warning: {listed(late)} did not answer, and may not be locked yet")

    ask(options_of(ctx, None), work)


@app.command("unlock")
def unlock(
    ctx: typer.Context,
    permanently: Annotated[
        bool,
        typer.Option("--permanently", help="Let managers start without a key from now on."),
    ] = False,
) -> None:
    """Give the unlock key to the managers that wait for it.

    The key is read from the terminal or from standard input, since other users can see arguments.

    Example: `meshswarm cluster unlock < unlock.key`
    """
    options = options_of(ctx, None)
    answers = ask(options, lambda client: client.statuses())
    waiting = [answer.name for answer in answers if is_locked(answer)]
    if waiting:
        say(f"{listed(waiting)} {'waits' if len(waiting) == 1 else 'wait'} for the unlock key")
        unlock_key = payload_of("-", UNLOCK_KEY)
        ask(options, lambda client: give_key(client, unlock_key, waiting, say_notice))
    elif not permanently:
        say("no manager waits for an unlock key")
    if permanently:
        ask(options, lambda client: unlock_permanently(client, say_notice))


@app.command("status")
def status(ctx: typer.Context, output: Output = None) -> None:
    """Show the state of each manager, even without a quorum.

    The exit code is 7 if no manager leads. `-o wide` adds the measurements of each manager (LAG:
    how late its event loop ran) and how much of the log each other manager has.

    Example: `meshswarm cluster status -o json`
    """
    show_status(options_of(ctx, output))


def show_status(options: Options, **more: object) -> None:
    """Show the managers. `more` has further keys for the document."""
    doubt_managers()
    answers, of_git = ask(options, _statuses)
    if answers and all(isinstance(answer.error, KeyRefused) for answer in answers):
        raise denied([f"{answer.name} ({answer.address})" for answer in answers])
    leader = leader_of(answers)
    listing = cluster_status.cluster_status(answers)
    show(options, evolve(listing, document={**cast("dict[str, object]", listing.document), **more}))
    if leader is not None and leader.brake:
        say(f"warning: {leader.brake}")
    for text in (*fenced_sentences(answers), *of_git):
        say(f"warning: {text}")
    for here, there, index in differences(answers):
        say(f"warning: {here} found that the state of {there} differs, up to entry {index}")
    if options.format is Format.WIDE:
        print()
        show(options, cluster_status.measures(answers))
    if leader is None:
        what, hint = without_leader(answers)
        say(f"{what}\n hint: {hint}")
        raise typer.Exit(7)
    if options.format is Format.WIDE:
        print()
        show(options, cluster_status.peer_progress(leader))


async def _statuses(client: Client) -> tuple[list[Answer], list[str]]:
    """Return the answers of the managers, and the troubles of git sources if there are any."""
    answers = await client.statuses()
    leader = leader_of(answers)
    if leader is None or not leader.git_programs:
        return answers, []
    try:
        async with asyncio.timeout(STATUS_S):
            view = await client.read(*git.TABLES)
    except MeshswarmError, TimeoutError:
        return answers, ["the leader did not report the git sources; try `meshswarm git ls`"]
    return answers, [
        f"{remark.text}\n hint: {remark.hint}" for _, remark in troubles(view, now_ms())
    ]


@app.command("log")
def log(
    ctx: typer.Context,
    follow: Annotated[
        bool,
        typer.Option("--follow", "-f", help="Keep printing new entries as they are committed."),
    ] = False,
    tail: Annotated[
        int,
        typer.Option(
            "--tail",
            "-n",
            min=0,
            metavar="N",
            help="Print this number of entries from the end of the log.",
        ),
    ] = 50,
    start: Annotated[
        int | None,
        typer.Option(
            "--from", min=1, metavar="INDEX", help="Print all entries from this index on instead."
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Print the log of all changes: when, by whom, and what.

    Managers replicate this log. It also lists requests that the cluster then refused.

    Example: `meshswarm cluster log --follow`
    """
    options = options_of(ctx, output)
    ask(options, lambda client: _print_log(client, options, start, tail, follow))


async def _print_log(
    client: Client, options: Options, start: int | None, tail: int, follow: bool
) -> None:

    first = None if start is None else Index(start)
    held: list[dict[str, object]] = []
    width = terminal_width(options)
    lines = client.log(start=first, tail=None if start is not None else tail, follow=follow)
    async with aclosing(lines) as entries:
        async for line in entries:
            row: dict[str, object] = {
                "index": line.index,
                "term": line.term,
                "at": None if line.at_ms is None else instant(line.at_ms),
                "by": line.by,
                "words": line.words,
            }
            if options.format in (Format.TABLE, Format.WIDE, Format.NAME):
                print(_line(line, width), flush=follow)
            elif follow:
                show_json_line(row)
            else:
                held.append(row)
    if options.format in (Format.JSON, Format.YAML) and not follow:
        show_document(options, held)


def _line(line: LogLine, width: int | None) -> str:
    """Return a log entry as one line, or wrapped to a terminal of this width."""
    at = instant(line.at_ms or 0) or "-"
    if width is None:
        return f"{line.index:>7} {line.term:>4}  {at:24}  {line.by:12}  {line.words}"
    time = f"{at[5:10]} {at[11:19]}Z" if line.at_ms else at  # without year and milliseconds
    return hanging(f"{line.index:>6} {line.term:>3}  {time:15}  {line.by:8}  ", line.words, width)


@app.command("elect")
def elect(
    ctx: typer.Context,
    node: Annotated[
        str | None,
        typer.Argument(
            help="The manager that is to lead.",
            metavar="[NODE]",
            show_default="the most suitable one",
            autocompletion=complete_node,
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Hand leadership to another manager, without an interruption.

    Example: `meshswarm cluster elect n2`
    """
    options = options_of(ctx, output)
    elected = ask(options, lambda client: _elect(client, node))
    row = {"leader": elected.leader, "term": elected.term}
    columns = (Column("LEADER", "leader"), Column("TERM", "term"))
    show(options, Listing(columns=columns, rows=[row], name_key="leader", document=row))


defer(app, "token", "meshswarm.cli.cluster.join_tokens:app")


async def _elect(client: Client, node: str | None) -> Elected:
    if node is None:
        return await client.elect()
    view = await client.read(Table.NODES)
    return await client.elect(view.find_node(node, to_act=True).id)
