"""Restore data from a copy or from a file on this machine; save a copy, or delete it."""

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from attrs import evolve, frozen

from meshswarm.actions.backups import copies, opening, restoring
from meshswarm.actions.backups.moments import moments, oldest_ms
from meshswarm.actions.checks.before import check_rights
from meshswarm.actions.events import Tell
from meshswarm.actions.services.names import volume_name
from meshswarm.actions.standby.takeovers import volume_group_with
from meshswarm.cli.backup.files import VolumeArchive, archive_at, progress, stage
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.arguments import instant_of
from meshswarm.cli.terminal.messages import confirm, say, say_notice
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.progress import act
from meshswarm.cli.terminal.whole_file import written
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.decide.copies import (
    FILE,
    REPLACED,
    Copy,
    copy_at,
    copy_named,
    is_in_use,
)
from meshswarm.features.backup.decide.uses import (
    Choice,
    only_volume,
    plan_export,
    whole_group,
    with_paths,
)
from meshswarm.features.backup.repository import archive_from
from meshswarm.formats import codec
from meshswarm.formats.wording import listed, size, span
from meshswarm.model.backup import Origin, OriginKind, Restore
from meshswarm.model.backup_messages import READ_OPENED
from meshswarm.model.volume_backup import DISCARD, Upload
from meshswarm.pacing import wall_clock
from meshswarm.reports.wording import node_name
from meshswarm.store.lookups.backups import part_for, time_of_copy
from meshswarm.store.lookups.owners import Owners
from meshswarm.store.lookups.volume_transfers import may_keep_running
from meshswarm.store.topics.backups import BeginRestores
from meshswarm.store.view import View

STATUS = "meshswarm backup status"


def restore_data(
    options: Options, asked: Asked, *, yes: bool, wait_s: float | None, may_replace: bool = True
) -> tuple[View, Sequence[Restore]]:
    """Say what the restore will do, ask, and carry it out. Without `wait_s`, only begin it."""
    try:
        view, choice = ask(options, lambda client: chosen(client, asked))
    except NotFound as error:
        if asked.copy and Path(asked.copy).is_file() and not asked.is_volume_only:
            error.hint = "before the first deploy, name the volume with --volume-only --node NODE"
        raise
    with ExitStack() as stack:
        file = None
        if asked.copy is not None and choice.copy is None:
            file = stack.enter_context(archive_at(asked.copy, may_be_part=bool(asked.paths)))
            choice = _with_file(view, choice, file)
        into = asked.into and copies.full_name(view, choice.copies, asked.into)
        rows = restoring.planned_for(view, choice, into)
        ask(options, lambda client: check_rights(client, BeginRestores(restores=tuple(rows))))
        if not may_replace:
            ask(options, lambda client: restoring.refuse_present(client, view, rows[0]))
        _confirm(view, choice, rows, is_any=bool(into or asked.is_volume_only), yes=yes)
        ended = list(rows)

        async def work(client: Client, *, tell: Tell) -> None:
            async with _uploaded(client, view, rows[0], file) if file else nullcontext(rows) as due:
                if wait_s is None:
                    await restoring.begin(client, due)
                    return
                # The services of a single volume may need further ones before they can run.
                awaits = not asked.is_volume_only
                async with _naming_replaced(client, choice, due):
                    ended[:] = await restoring.restore(
                        client, due, timeout_s=wait_s, awaits_services=awaits, tell=tell
                    )

        act(options, work, STATUS)
    if wait_s is not None and (said := moments(view, rows, wall_clock.now_ms())):
        say(f"note: {'; '.join(said)}")
    return view, ended


def _confirm(
    view: View, choice: Choice, rows: Sequence[Restore], *, is_any: bool, yes: bool
) -> None:
    """Describe the restores, and ask. With `is_any`, the present data may be unrelated."""
    for line in (line for row in rows for line in restoring.described(view, row)):
        say(line)
    taken = {row.source_of(name) for row in rows for name in row.names}
    slots = {slot for row in rows for slot in row.slots}
    left = (x for x in choice.sources if is_in_use(view, x) and not slots.intersection(x.slots))
    if not choice.paths and (names := sorted({data.name for data in left} - taken)):
        say(f"not restored: {listed(names, most=10)}")
    at_ms = min(oldest_ms(view, row) for row in rows)
    if said := moments(view, rows, wall_clock.now_ms()):
        say("\n  ".join(("afterwards, the data is from these moments:", *said)))
    comment_on_choice(view, choice, rows)
    titles = listed(sorted({row.title for row in rows}))
    if all(may_keep_running(view, row.node_id, row.paths) for row in rows):
        restart = "a folder, an SQLite database or a file that is being written"
        danger = f"{titles} will get these files from the copy, and restart only for {restart}"
    elif any(row.paths for row in rows):
        danger = f"{titles} will restart, with these files as the copy has them"
    elif is_any or not 0 < at_ms <= wall_clock.now_ms():
        danger = f"this replaces any present data of {titles}"
    else:
        age = span(max(0, wall_clock.now_ms() - at_ms))
        danger = f"{titles} will run without the writes of the last {age}"
    confirm(danger, "Restore?", yes=yes)


def comment_on_choice(view: View, choice: Choice, rows: Sequence[Restore]) -> None:
    """Tell the user if the chosen backup may be too new, or if another copy is newer."""
    if choice.until_ms is not None and choice.until_ms < wall_clock.now_ms() and choice.replays:
        for line in restoring.read_too_late(view, rows, choice.until_ms):
            say(f"warning: {line}")
    at_ms = min(time_of_copy(view, row) for row in rows)
    if choice.copy is None and choice.until_ms is None and at_ms:
        newer = (x for x in choice.copies if x.content.started_at_ms > at_ms and x.origin)
        for copy in (copy for copy in newer if copy.kind != REPLACED):
            if any(part_for(copy.content, data) for data in choice.sources):
                say(f"note: {copy.name} is newer; choose it with --at {copy.name}")
                return


@asynccontextmanager
async def _naming_replaced(
    client: Client, choice: Choice, rows: Sequence[Restore]
) -> AsyncIterator[None]:
    """Name the data that the block has replaced, even if a service does not start afterwards."""

    async def name() -> None:
        known, names = {copy.name for copy in choice.copies}, {x for row in rows for x in row.names}
        with suppress(Unavailable):  # `backup ls` has it too
            view = await client.read(*copies.TABLES)
            for copy in await copies.gathered(client, view):
                if (
                    copy.kind == REPLACED
                    and copy.name not in known
                    and copy.only(names).content.parts
                ):
                    node = node_name(view, copy.origin.node_id if copy.origin else None)
                    say(f"note: the former data stays on {node} until `backup rm {copy.name}`")

    try:
        yield
    except MeshswarmError:
        await name()
        raise
    await name()


def _with_file(view: View, choice: Choice, file: VolumeArchive) -> Choice:
    """Return the choice with the file as its copy. The file stands for one of the volumes."""
    living = [data for data in with_paths(view, choice)[0] if data.node_id]
    meant = [data for data in living if data.name == file.note.volume] or living
    if len(meant) != 1 or meant[0].node_id is None:
        names = listed(sorted({data.name for data in meant})) or "none"
        raise Invalid(
            f"a file holds only one volume, but {choice.name} has {len(meant)}: {names}",
            hint="name one volume, or one replica as SERVICE.SLOT",
        )
    if file.note.volume not in ("", meant[0].name):
        say(f"warning: the file is a backup of {file.note.volume}, not of {meant[0].name}")
    kind, key, at_ms = OriginKind.UPLOAD, secrets.token_hex(6), file.note.created_at_ms
    origin = Origin(kind=kind, node_id=meant[0].node_id, key=key, at_ms=at_ms)
    copy = copy_at(origin, {meant[0].name: 0}, "")
    return evolve(choice, copy=evolve(copy, content=evolve(copy.content, id="the file")))


@asynccontextmanager
async def _uploaded(
    client: Client, view: View, row: Restore, file: VolumeArchive
) -> AsyncIterator[list[Restore]]:
    """Send the file to the restore's node, and yield the restore that takes it from there."""
    assert row.origin is not None, "a file has an origin"
    name = row.parts[0].name
    stack = Owners(view).of("volume", name) or "meshswarm"
    upload = Upload(id=row.origin.key, volume=f"{stack}_sent-file", force=True)
    link = await client.reach(row.node_id)
    await stage(link, upload, file.pieces())
    origin = evolve(row.origin, node_id=row.node_id)
    try:
        yield [evolve(row, origin=origin, sources={name: upload.volume})]
    except Conflict, Denied, Invalid:
        await link.call(DISCARD, codec.unstructure(upload), timeout_s=copies.ANSWER_S)
        raise


def export(options: Options, asked: Asked, path: Path) -> int:
    """Write one volume of a copy to a plain tar file, and return its size in bytes."""

    async def work(client: Client) -> int:
        view, choice = await chosen(client, asked)
        if asked.copy is not None:
            copies.find_copy(choice.copies, asked.copy)
        plan, total = plan_export(view, choice), 0
        comment_on_choice(view, choice, [plan])
        with written(path) as file, progress("received") as report:
            async with opening.opened(client, plan, say_notice) as row:
                link = await client.reach(row.node_id)
                async with aclosing(archive_from(link, READ_OPENED, row, row.names[0])) as pieces:
                    async for piece in pieces:
                        total += await asyncio.to_thread(file.write, piece)
                        report(total)
        what = plan.names[0]
        if what in plan.paths:
            what = f"only {listed(plan.paths[what], most=5)} of {what}"
        say(f"saved {what} from {restoring.copy_in_words(view, plan)}: {size(total)}")
        return total

    return ask(options, work)


def remove_copies(options: Options, found: Sequence[Copy], *, yes: bool) -> None:
    """Say what is deleted, ask, and delete these copies."""
    for copy in found:
        copies.check_removable(copy)
    names = listed([copy.name for copy in found])
    data = listed(sorted({part.name for copy in found for part in copy.content.parts}), most=5)
    confirm(f"this deletes {names}, with earlier data of {data}", "Delete?", yes=yes)
    for copy in found:
        ask(options, partial(copies.remove, copy=copy))


# --- the copy that the arguments of `backup restore` and `backup open` choose ---------------------

At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help="Take the newest copy up to this time in UTC, such as 'yesterday 14:00', a date or "
        "36h; or a name from `backup ls`. PostgreSQL returns to that very second.",
        show_default="the newest backup",
    ),
]


@frozen(kw_only=True)
class Asked:
    """The data and the copy, as a user has typed them."""

    name: str
    copy: str | None = None
    at: str | None = None
    paths: Sequence[str] = ()
    node: str | None = None
    into: str | None = None
    is_volume_only: bool = False
    is_whole_group: bool = False
    """Whether `name` is a volume that stands for its volume group."""


async def chosen(client: Client, asked: Asked) -> tuple[View, Choice]:
    """Return the state and the user's choice. If the user named a local file, `copy` is None."""
    view = await client.read(*copies.TABLES)
    known = await copies.gathered(client, view, say_notice)
    copy, until_ms = copy_named(known, asked.copy or asked.at or ""), None
    if asked.at and re.match("(snapshot|replaced|file|kept)-", asked.at):
        copy = copies.find_copy(known, asked.at)
    elif asked.at and (copy is None or copy.origin is None):  # a backup's name is also a time
        copy, until_ms = None, until_of(asked.at, wall_clock.now_ms())
    if asked.is_volume_only:
        if asked.copy is None or (copy is not None and copy.kind != FILE):
            raise Invalid("a volume alone is restored only from a file", hint="meshswarm backup ls")
        choice = only_volume(view, known, volume_name(view, asked.name), asked.node)
    elif asked.is_whole_group:
        choice = whole_group(view, known, volume_group_with(view, volume_name(view, asked.name)))
    else:
        choice = copies.choice_of(view, known, asked.name)
        choice = evolve(
            choice, node=view.find_node(asked.node, to_act=True) if asked.node else None
        )
    replays = asked.at not in view.backups
    return view, evolve(choice, copy=copy, until_ms=until_ms, paths=asked.paths, replays=replays)


def until_of(at: str | None, now_ms: int) -> int | None:
    """Return the last millisecond of the day, minute or second that `--at` names."""
    at_ms = instant_of(at, now_ms, "--at")
    if at is None or at_ms is None:
        return None
    if re.fullmatch(r"\d{4}-\d\d-\d\d|(?i:today|yesterday)", at):
        return at_ms + 24 * 3_600_000 - 1
    if re.search(r":\d\d[.,]\d", at):  # it names the millisecond, as `logs -t` does
        return at_ms
    return at_ms + (59_999 if re.fullmatch(r"[^:]*:\d\d([^:\d].*)?", at) else 999)
